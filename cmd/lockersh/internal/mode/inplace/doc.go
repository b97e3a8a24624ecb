// Package inplace is the mode --exec. The command replaces lockersh, and a keeper releases the lock.
package inplace
