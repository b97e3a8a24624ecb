package continued

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/procfs"
)

// board is the file with the locks. It stays open: a close would end our lock, and a later open could fail for
// lack of descriptors.
var board struct {
	sync.Mutex
	fd   int
	open bool
}

func openBoard() (fd int, err error) {
	board.Lock()
	defer board.Unlock()
	if !board.open {
		board.fd, err = unix.Open(procfs.Self.Path("ns/net"), unix.O_RDONLY|unix.O_CLOEXEC, 0)
		board.open = err == nil
	}
	return board.fd, err
}

// Prepare lets [Find] notice continued jobs even after this process has run out of descriptors.
func Prepare() { _, _ = openBoard() }

// Announce marks our pid namespace as that of a continued job. The caller must be its first process.
func Announce() error {
	namespace, err := procfs.Self.Namespace("pid")
	if err != nil {
		return err
	}
	fd, err := openBoard()
	if err == nil {
		err = unix.FcntlFlock(uintptr(fd), unix.F_SETLK, &unix.Flock_t{Type: unix.F_RDLCK, Start: int64(namespace), Len: 1})
	}
	if err != nil {
		return fmt.Errorf("announce the job's pid namespace: %w", err)
	}
	return nil
}

// announced returns the first processes of the continued jobs below our pid namespace.
func announced() (firsts []int32) {
	fd, err := openBoard()
	if err != nil { // this host has no /proc, or no namespaces
		return nil
	}
	type span struct{ from, to int64 }
	for left := []span{{0, math.MaxUint32 + 1}}; len(left) > 0; left = left[1:] {
		s := left[0]
		if s.from >= s.to {
			continue
		}
		l := unix.Flock_t{Type: unix.F_WRLCK, Start: s.from, Len: s.to - s.from}
		err := unix.FcntlFlock(uintptr(fd), unix.F_GETLK, &l)
		if err != nil || l.Type == unix.F_UNLCK {
			continue
		}
		if l.Len != 1 || l.Pid < 0 { // a foreign lock may hide announcements, so every namespace below ours counts
			return []int32{1}
		}
		if l.Pid > 1 { // 0 is outside our namespace, and 1 is its first process
			firsts = append(firsts, l.Pid)
		}
		left = append(left, span{s.from, l.Start}, span{l.Start + 1, s.to})
	}
	return firsts
}

var errHidden = errors.New("/proc hides its processes")

// Find returns our pid of a living process that has the given pid inside a continued job, or 0 if there is none.
// An error says why that is unknown.
func Find(pid int32) (ours int32, doubt error) {
	firsts := announced()
	if len(firsts) == 0 {
		return 0, nil
	}
	ours, err := search(pid, firsts)
	if err != nil {
		return 0, fmt.Errorf("a continued job may have a process with this pid: %w", err)
	}
	return ours, nil
}

func search(pid int32, firsts []int32) (ours int32, doubt error) {
	err := procfs.Check()
	if err != nil {
		return 0, err
	}
	all, doubt := procfs.PIDs()
	wanted := strconv.Itoa(int(pid))
	for _, candidate := range all {
		text, err := procfs.Of(candidate).Status("NSpid")
		if err != nil && !procfs.Gone(err) {
			doubt = err
		}
		pids := strings.Fields(text)
		if len(pids) > 1 && slices.Contains(pids[1:], wanted) && livesBelow(candidate, firsts) {
			return int32(candidate), nil
		}
	}
	if procfs.HidesOthers() {
		doubt = errHidden
	}
	return 0, doubt
}

// livesBelow reports whether a process lives, and descends from one of the firsts. In doubt it does.
func livesBelow(pid int, firsts []int32) bool {
	s, err := procfs.Read(pid)
	if procfs.Gone(err) || err == nil && s.Ended() {
		return false
	}
	for err == nil && !slices.Contains(firsts, s.Parent) {
		if s.Parent == 0 {
			return false
		}
		s, err = procfs.Read(int(s.Parent))
	}
	return true
}
