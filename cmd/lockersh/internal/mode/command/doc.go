// Package command is the default mode. The command runs below a shepherd, which keeps the lock if lockersh ends first.
package command
