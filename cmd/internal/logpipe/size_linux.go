package logpipe

import (
	"fmt"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// Node.js makes its output non-blocking, and drops at its exit what the pipe has not taken. So the pipe should be
// large. But all pipes of a user share a limit, beyond which each new one is tiny: see pipe-user-pages-soft in pipe(7).
//
// The pipe holds 1 MiB. Such pipes take at most a quarter of the user's fs.pipe-user-pages-soft, which by default is
// enough for 16 jobs on a host. Further jobs get the usual 64 KiB, and so do those of a user who is near that limit.
//
// A checkpoint cannot contain the pipe, so a job with checkpoints gets the file itself.
const (
	// largeSize is the most that an ordinary user may ask for by default.
	largeSize = 1 << 20
	// defaultPages is the kernel's default for that limit.
	defaultPages = 16384
	// shareOfLimit says that large pipes may take a quarter of the limit.
	shareOfLimit = 4
	// maxLargePipes bounds the search for a permit.
	maxLargePipes = 256
	// sparePipes is for how many further large pipes the user must have room.
	sparePipes = 16
)

// largePipes returns how many large pipes a user may have on this host.
func largePipes() int {
	n := maxLargePipes
	for _, pages := range []int{readLimit("pipe-user-pages-soft", defaultPages), readLimit("pipe-user-pages-hard", 0)} {
		if pages > 0 { // 0 means no limit
			n = min(n, pages/shareOfLimit/(largeSize/os.Getpagesize()))
		}
	}
	return n
}

func readLimit(name string, usual int) int {
	text, _ := os.ReadFile("/proc/sys/fs/" + name)
	n, err := strconv.Atoi(strings.TrimSpace(string(text)))
	if err != nil {
		return usual
	}
	return n
}

func permitPrefix() string { return fmt.Sprintf("@lockersh-large-pipe-%d-", os.Getuid()) }

// enlarge gives a pipe largeSize if one of n permits is free, and otherwise returns nil. The permit must stay open
// as long as the pipe. It is a socket with an abstract name (unix(7)), so the kernel frees it after any kill.
// A stranger who binds these names can only keep pipes at their usual size.
func enlarge(pipe int, prefix string, n int) (permit *os.File) {
	permit = takePermit(prefix, n)
	if permit == nil {
		return nil
	}
	err := growWithRoom(pipe, min(n, sparePipes))
	if err != nil {
		_ = permit.Close()
		return nil
	}
	return permit
}

func takePermit(prefix string, n int) *os.File {
	socket, err := unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil
	}
	for i := range n {
		err = unix.Bind(socket, &unix.SockaddrUnix{Name: prefix + strconv.Itoa(i)})
		if err == nil {
			return os.NewFile(uintptr(socket), "permit")
		}
	}
	_ = unix.Close(socket)
	return nil
}

// growWithRoom grows a pipe only if the limit then has room for spare more. Permits miss the user's other programs,
// and containers with their own network. The kernel does not show its count, so the spare pipes exist for a moment.
func growWithRoom(pipe, spare int) error {
	for range spare {
		var ends [2]int
		err := unix.Pipe2(ends[:], unix.O_CLOEXEC)
		if err != nil {
			return err
		}
		_ = unix.Close(ends[1])
		defer unix.Close(ends[0])
		err = grow(ends[0])
		if err != nil {
			return err
		}
	}
	return grow(pipe)
}

func grow(pipe int) error {
	_, err := unix.FcntlInt(uintptr(pipe), unix.F_SETPIPE_SZ, largeSize)
	return err
}
