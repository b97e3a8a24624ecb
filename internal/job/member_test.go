package job

import (
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// With the arguments "member NAME [closefiles] [ignoreterm]", this test binary is a process of a command.
func init() {
	if len(os.Args) < 3 || os.Args[1] != "member" {
		return
	}
	if slices.Contains(os.Args, "ignoreterm") {
		signal.Ignore(syscall.SIGTERM)
	}
	os.Exit(memberMain(os.Args[2], slices.Contains(os.Args, "closefiles")))
}

// memberMain prints its name and pid, and sleeps for ten times testTimeout. With closeFiles, it
// closes all inherited descriptors.
func memberMain(name string, closeFiles bool) int {
	shut := func(from, to int) {
		for fd := from; closeFiles && fd < to; fd++ {
			if flags, err := unix.FcntlInt(uintptr(fd), unix.F_GETFD, 0); err == nil && flags&unix.FD_CLOEXEC == 0 {
				_ = unix.Close(fd)
			}
		}
	}
	shut(3, 1024)
	fmt.Println(name, os.Getpid())
	shut(0, 3)
	time.Sleep(10 * testTimeout) // a test must not mistake this exit for a kill
	return 0
}

func bootTime(t *testing.T) time.Duration {
	t.Helper()
	var ts unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &ts); err != nil {
		t.Fatal(err)
	}
	return time.Duration(ts.Nano())
}

// watched is a running script whose processes are members.
type watched struct {
	*exec.Cmd
	id   string
	out  *lines
	pids map[string]int // by name; "pid" is the command
}

// newID returns a random id for a mark, so that no test finds the processes of another.
func newID() string { return fmt.Sprintf("%016x", rand.Uint64()) }

// living returns the names of the processes that still run.
func (g *watched) living() (names []string) {
	for name, pid := range g.pids {
		if running(pid) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

func signalDescendants(s syscall.Signal) {
	for _, p := range descendants() {
		p.signal(s)
	}
}
