package main

import (
	"fmt"

	"golang.org/x/sys/unix"
)

// reservedFiles is the number of descriptors for everything other than client connections.
const reservedFiles = 200

// allowFiles raises the limit on open files so that n clients can connect. It fails if this
// process may not raise the limit. The servers that we start inherit the hard limit, and Go raises
// their soft limit when they start.
func allowFiles(n int) error {
	want := uint64(n + reservedFiles)
	var r unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &r); err != nil {
		return fmt.Errorf("get the limit on open files: %w", err)
	}
	// Clients cannot use the last 1/16 of a server's limit. Adding 1/8 covers that with a margin.
	if want += want / 8; r.Cur >= want {
		return nil
	}
	if err := unix.Setrlimit(unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: want, Max: max(want, r.Max)}); err != nil {
		return fmt.Errorf("%d clients need %d open files, and the limit is %d: raise it with ulimit -n", n, want, r.Max)
	}
	return nil
}
