// Package process is the mode of --for and --release. There is no command, and an existing process gets the lock.
package process
