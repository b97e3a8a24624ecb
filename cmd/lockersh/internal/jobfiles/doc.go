// Package jobfiles refreshes the files of a job at its grant, flushes them before the release, and has the file of --log.
package jobfiles
