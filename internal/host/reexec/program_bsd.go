//go:build darwin || freebsd

package reexec

import (
	"fmt"
	"os"
	"slices"
	"strconv"
)

// Program is the path by which this program starts itself again.
var Program, errProgram = os.Executable()

// Check says why [Program] cannot be started, or returns nil.
func Check() error {
	if errProgram != nil {
		return fmt.Errorf("cannot find the file of this program: %w", errProgram)
	}
	return nil
}

// descriptors returns at least our open descriptors, which it reads from /dev/fd. But without fdescfs(5),
// FreeBSD lists only 0 to 2 there. So if the list lacks a higher one that is known to be open, the result is
// a guess. A descriptor above the guess leaks into the helper.
func descriptors(known int) (list []int, err error) {
	var names []string
	dir, err := os.Open("/dev/fd")
	if err == nil {
		names, _ = dir.Readdirnames(-1)
		_ = dir.Close()
	}
	if known < FirstFile || !slices.Contains(names, strconv.Itoa(known)) {
		for fd := range 4096 {
			list = append(list, fd)
		}
		return list, nil
	}
	for _, name := range names {
		fd, _ := strconv.Atoi(name)
		list = append(list, fd)
	}
	return list, nil
}
