package job

import "golang.org/x/sys/unix"

// The work pipe gets the highest free number in this range, or else the next free one above it.
const (
	// firstOwnFD is the lowest descriptor that shell scripts cannot count on for themselves (POSIX.1-2024, 2.7).
	firstOwnFD = 10
	// lastClosedFD is the highest descriptor that Node always keeps from its children, as it does with that of
	// flock (libuv's uv_disable_stdio_inheritance).
	lastClosedFD = 15
)

// NewWorkPipe returns nil if the limit on open files leaves no room for it.
func NewWorkPipe() *WorkPipe {
	var ends [2]int
	err := unix.Pipe2(ends[:], unix.O_CLOEXEC)
	if err != nil {
		return nil
	}
	defer unix.Close(ends[1])
	for from := lastClosedFD; from >= firstOwnFD; from-- {
		number, err := unix.FcntlInt(uintptr(ends[1]), unix.F_DUPFD_CLOEXEC, from)
		if err != nil {
			continue
		}
		if number <= lastClosedFD || from == firstOwnFD {
			return &WorkPipe{reader: ends[0], number: number}
		}
		_ = unix.Close(number)
	}
	_ = unix.Close(ends[0])
	return nil
}
