package logpipe

import (
	"fmt"
	"os"
	"strconv"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

// tryLargePipe makes a pipe that lasts until the test ends, and reports whether it has become large.
func tryLargePipe(t *testing.T, group string, n int) (permit *os.File, large bool) {
	t.Helper()
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	permit = enlarge(int(r.Fd()), fmt.Sprintf("@%s-%d-%s-", t.Name(), os.Getpid(), group), n)
	t.Cleanup(func() { _, _, _ = r.Close(), w.Close(), permit.Close() })
	size, _ := unix.FcntlInt(r.Fd(), unix.F_GETPIPE_SZ, 0)
	return permit, size == largeSize
}

func TestOnlyAPipeWithAPermitIsLarge(t *testing.T) {
	permit, first := tryLargePipe(t, "", 2)
	_, second := tryLargePipe(t, "", 2)
	_, third := tryLargePipe(t, "", 2)
	_ = permit.Close()
	_, fourth := tryLargePipe(t, "", 2)
	if !first || !second || third || !fourth {
		t.Errorf("got large pipes: %v %v %v %v; want all but the third", first, second, third, fourth)
	}
}

// Each container has permits of its own.
func TestJobsInManyContainersLeaveRoomForOtherPipes(t *testing.T) {
	testenv.NeedRoot(t, "the pipes need a user of their own")
	const user = 54329
	err := syscall.Setresuid(user, user, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer syscall.Setresuid(0, 0, 0)
	n := largePipes()
	for container := range shareOfLimit*n + 1 {
		tryLargePipe(t, strconv.Itoa(container), n)
	}
	_, large := tryLargePipe(t, "other", 1)
	if !large {
		t.Error("the logs have used up the user's limit")
	}
}
