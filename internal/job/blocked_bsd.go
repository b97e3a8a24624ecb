//go:build darwin || freebsd

package job

import "syscall"

// Without /proc, listBlindly finds no process.
func (descendant) signal(syscall.Signal) {}
