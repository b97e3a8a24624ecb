package main

import (
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/kernel"
	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/pidprobe"
)

// getTermios is the ioctl that reads the settings of a terminal.
const getTermios = unix.TCGETS

// isThread reports whether pid is the id of a thread other than the main thread of its process.
func isThread(pid int32) bool { return procfs.Check() == nil && procfs.IsThread(int(pid)) }

func signalProcess(p pidprobe.Process, sig syscall.Signal) error { return pidprobe.Signal(p, sig) }

// checkTree returns an error if processes can leave a job unnoticed.
func checkTree() error { return kernel.CheckTree() }
