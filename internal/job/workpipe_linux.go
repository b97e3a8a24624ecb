package job

import "golang.org/x/sys/unix"

// firstOwnFD is the lowest descriptor that shell scripts cannot count on for themselves (POSIX.1-2024, 2.7).
const firstOwnFD = 10

// NewWorkPipe returns nil if the limit on open files leaves no room for it.
func NewWorkPipe() *WorkPipe {
	var ends [2]int
	err := unix.Pipe2(ends[:], unix.O_CLOEXEC)
	if err != nil {
		return nil
	}
	defer unix.Close(ends[1])
	for _, from := range []int{firstInherited, firstInherited / 2, firstOwnFD} {
		high, err := unix.FcntlInt(uintptr(ends[1]), unix.F_DUPFD_CLOEXEC, from)
		if err == nil {
			return &WorkPipe{reader: ends[0], number: high}
		}
	}
	_ = unix.Close(ends[0])
	return nil
}
