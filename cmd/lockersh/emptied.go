package main

import (
	"io"

	"golang.org/x/sys/unix"
)

// warnOfEmptiedOutput is for a call with --once that is skipped, or finds the lock busy. In "lockersh --once 10m -- dump >FILE",
// the caller's shell has already truncated the file that another call has written.
func (s *runState) warnOfEmptiedOutput() {
	if s.opt.LogPath == "" && outputWasEmptied() { // with --log, no call writes to the file
		s.notice("this call is skipped, but > has emptied its output file: redirect inside the quoted command, or use >>")
	}
}

// outputWasEmptied reports whether the standard output looks like that of ">FILE". A file that also takes the
// standard error is a log. The size of the file says nothing, because the other call may still be writing.
func outputWasEmptied() bool {
	var out, errs unix.Stat_t
	outErr, errsErr := unix.Fstat(unix.Stdout, &out), unix.Fstat(unix.Stderr, &errs)
	isLog := out.Dev == errs.Dev && out.Ino == errs.Ino
	if outErr != nil || errsErr != nil || isLog || out.Mode&unix.S_IFMT != unix.S_IFREG || out.Nlink == 0 {
		return false
	}
	flags, err := unix.FcntlInt(uintptr(unix.Stdout), unix.F_GETFL, 0)
	if err != nil || flags&(unix.O_ACCMODE|unix.O_APPEND) != unix.O_WRONLY {
		return false
	}
	offset, err := unix.Seek(unix.Stdout, 0, io.SeekCurrent)
	return err == nil && offset == 0
}
