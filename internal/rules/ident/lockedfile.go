package ident

import (
	"fmt"
	"strconv"
	"strings"
)

// This file has the part of an owner's name that says which file's kernel lock keeps a hold: see dflock.

// A LockedFile names a file as /proc/locks does, and a kind of lock. The zero value stands for none.
type LockedFile struct {
	Device uint64 // of the file system; 0 if it is not known
	Inode  uint64
	Fcntl  bool // an open file description lock of fcntl(2), and not a lock of flock(2)
}

// Mark returns what follows the host in the owner name HOST_PID_USER.
func (f LockedFile) Mark() string {
	kind := "flock"
	if f.Fcntl {
		kind = "fcntl"
	}
	return fmt.Sprintf("+%s.%d.%d", kind, f.Device, f.Inode)
}

// LockedFileOf returns the zero value unless an owner's name has a valid mark.
func LockedFileOf(owner string) LockedFile {
	_, mark, found := strings.Cut(owner, "+f")
	if !found {
		return LockedFile{}
	}
	mark, _, _ = strings.Cut(mark, "_")
	kind, numbers, _ := strings.Cut(mark, ".")
	device, inode, _ := strings.Cut(numbers, ".")
	f := LockedFile{Fcntl: kind == "cntl"}
	f.Device, _ = strconv.ParseUint(device, 10, 64) // after an error, the marks differ
	f.Inode, _ = strconv.ParseUint(inode, 10, 64)
	if f.Inode == 0 || f.Mark() != "+f"+mark {
		return LockedFile{}
	}
	return f
}
