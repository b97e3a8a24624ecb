package netfs

import (
	"cmp"
	"fmt"
	"iter"
	"os"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/procfs"
)

// A Stream is an open file on a network file system.
type Stream struct {
	Name   string
	ID     FileID
	Writes bool // it is open for writing

	fd    int
	mount string
}

// A FileID is the same for all descriptors of a file on one mount, in all processes. Before Linux 5.14, it
// changes with the name of the file.
type FileID string

// Streams returns those descriptors of this process that are on one of the mounts. It never asks a server.
func (ms Mounts) Streams(fds ...int) (streams []Stream) {
	for _, fd := range fds {
		s, found := ms.stream(procfs.Self, fd)
		if found {
			streams = append(streams, s)
		}
	}
	return streams
}

func (ms Mounts) stream(process procfs.Dir, fd int) (s Stream, found bool) {
	if len(ms) == 0 {
		return Stream{}, false
	}
	flags, mount, ok := process.FDInfo(fd)
	s = Stream{fd: fd, mount: ms.byID(mount), Writes: flags&unix.O_ACCMODE != unix.O_RDONLY}
	if !ok || s.mount == "" {
		return Stream{}, false
	}
	number := process.FDInode(fd)
	name, err := os.Readlink(process.FDPath(fd))
	s.Name, s.ID = name, FileID(fmt.Sprintf("%d %q", mount, cmp.Or(number, name)))
	flagsNow, mountNow, _ := process.FDInfo(fd) // a shell replaces its descriptors all the time
	return s, err == nil && flagsNow == flags && mountNow == mount && process.FDInode(fd) == number
}

// writtenBy lists the files on the mounts that a process has open for writing.
func (ms Mounts) writtenBy(process procfs.Dir) iter.Seq[Stream] {
	return func(yield func(Stream) bool) {
		fds, _ := process.FDs()
		for _, fd := range fds {
			s, found := ms.stream(process, fd)
			if found && s.Writes && !yield(s) {
				return
			}
		}
	}
}

// Refresh makes the next append go to the true end of the file. NFS has no append of its own, so the
// kernel uses the size that it has cached. If the file is broken, its next read or write says so.
func (s Stream) Refresh() {
	_ = refreshOpen(s.fd)
	if s.Writes {
		_ = dropPages(s.fd) // NFS may send a whole cached page for a short write
	}
}

// Flush returns when the server has what this host has written to the file.
func (s Stream) Flush() error {
	if !s.Writes {
		return nil
	}
	return failure(s.Name, writeOut(s.fd))
}
