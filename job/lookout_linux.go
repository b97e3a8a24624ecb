package job

import (
	"bytes"
	"os"
	"slices"
	"strconv"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/herd"
	"github.com/lockerd/lockerd/internal/procfs"
)

// A lookout tells a shepherd that it has adopted an orphan. It lasts as long as the process.
//
// A timer of Go and an ordinary system call would each wake the runtime's monitor thread, and so cost four
// wake-ups for a look. The lookout needs one, because it has a timer of the kernel, and makes only raw system
// calls. None of these can block.
type lookout struct {
	timer   int
	lists   []int  // the descriptors of proc_tid_children(5), for the threads that [adopted] reads
	command []byte // how such a list shows the command
}

// newLookout returns nil if the host lacks what it needs. It calls found after each look that shows an orphan.
func newLookout(command, forker int, found func()) *lookout {
	l := &lookout{command: []byte(strconv.Itoa(command))}
	var err error
	for _, thread := range slices.Compact([]int{os.Getpid(), forker}) {
		var list int
		list, err = unix.Open(procfs.Self.Path("task/"+strconv.Itoa(thread)+"/children"), unix.O_RDONLY|unix.O_CLOEXEC, 0)
		if err != nil {
			break
		}
		l.lists = append(l.lists, list)
	}
	if err == nil {
		l.timer, err = unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_CLOEXEC|unix.TFD_NONBLOCK)
	}
	if err != nil {
		for _, list := range l.lists {
			_ = unix.Close(list)
		}
		return nil
	}
	timer, _ := os.NewFile(uintptr(l.timer), "lookout").SyscallConn() // it fails only for a nil file
	go func() {
		for timer.Read(hasRung) == nil {
			if l.seesOrphan() {
				found()
			}
		}
	}()
	return l
}

func hasRung(timer uintptr) bool {
	var rings uint64
	_, _, errno := unix.RawSyscall(unix.SYS_READ, timer, uintptr(unsafe.Pointer(&rings)), unsafe.Sizeof(rings))
	return errno == 0
}

// seesOrphan is also true in doubt.
func (l *lookout) seesOrphan() bool {
	var text [32]byte // longer than one pid
	for _, list := range l.lists {
		n, _, errno := unix.RawSyscall6(unix.SYS_PREAD64, uintptr(list), uintptr(unsafe.Pointer(&text)), uintptr(len(text)), 0, 0, 0)
		if errno != 0 || n > 0 && !bytes.Equal(bytes.TrimSpace(text[:n]), l.command) {
			return true
		}
	}
	return false
}

// lookIn plans a look after the time d, and further ones every herd.CensusInterval.
func (l *lookout) lookIn(d time.Duration) {
	l.set(unix.ItimerSpec{Value: unix.NsecToTimespec(int64(max(d, 1))), Interval: unix.NsecToTimespec(int64(herd.CensusInterval))})
}

// stop accepts a nil lookout.
func (l *lookout) stop() {
	if l != nil {
		l.set(unix.ItimerSpec{})
	}
}

func (l *lookout) set(t unix.ItimerSpec) {
	_ = unix.TimerfdSettime(l.timer, 0, &t, nil) // it cannot fail for valid times
}
