package threads

import (
	"os"
	"runtime"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/procfs"
)

// Trim ends idle threads until the process has n. It spares the first thread, and the one with the given id.
// The runtime ends a thread only when a goroutine returns while it is locked to that thread.
func Trim(n, spared int) {
	stat, err := procfs.Self.Stat()
	if err != nil {
		return
	}
	excess := int(stat.Threads) - n
	if excess <= 0 {
		return
	}
	// A spared thread stays locked until the end, so that the next goroutine gets another one.
	chosen, end := make(chan bool), make(chan struct{})
	defer close(end)
	for excess > 0 {
		go func() {
			runtime.LockOSThread()
			id := unix.Gettid()
			ends := id != os.Getpid() && id != spared
			chosen <- ends
			if !ends {
				<-end
				runtime.UnlockOSThread()
			}
		}()
		if <-chosen {
			excess--
		}
	}
}
