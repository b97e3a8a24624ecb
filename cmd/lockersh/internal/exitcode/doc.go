// Package exitcode has the exit statuses of lockersh, and the errors that choose them.
package exitcode
