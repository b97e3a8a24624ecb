package job

import (
	"os"

	"golang.org/x/sys/unix"
)

func newMemoFile() (*os.File, error) {
	fd, err := unix.MemfdCreate("memo", unix.MFD_CLOEXEC)
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), "memo"), nil
}
