package raftstore

import (
	"errors"
	"io/fs"
	"strings"
	"syscall"
	"testing"
)

// The message about damage tells the operator to give the data up. It must not appear if only the
// host is in trouble.
func TestTroubleOfTheHostIsNotCalledDamage(t *testing.T) {
	for _, errno := range []syscall.Errno{syscall.ENOSPC, syscall.EROFS, syscall.EMFILE, syscall.EACCES} {
		err := openError(LogFile, &fs.PathError{Op: "open", Path: LogFile, Err: errno})
		if !errors.Is(err, errno) || strings.Contains(err.Error(), "damaged") {
			t.Errorf("got %q, want %q without a word about damage", err, errno)
		}
	}
	if err := openError(LogFile, errors.New("checksum error")); !strings.Contains(err.Error(), "damaged") {
		t.Errorf("got %q, want that the file is damaged", err)
	}
}
