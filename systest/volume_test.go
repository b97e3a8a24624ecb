package systest

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// volume is a mounted file system in an image file.
type volume struct {
	dir   string // where it is mounted
	image string
	kind  string
}

const (
	// rescueEnv makes this program the rescuer, which thaws the file systems of a killed test.
	rescueEnv = "SYSTEST_RESCUE"
	// rescueFD is the descriptor of the socket between the tests and the rescuer. The tests
	// send their file systems on it. The rescuer acts when all tests have closed their end.
	rescueFD = 3

	fithaw = 0xc0045878 // FITHAW of linux/fs.h
)

// startRescuer starts a process that outlives the tests for a moment, and thaws their file
// systems. A file system that stays frozen could never be removed.
func startRescuer(t *testing.T) *os.File {
	t.Helper()
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	must(t, err)
	ours, its := os.NewFile(uintptr(fds[0]), "rescue"), os.NewFile(uintptr(fds[1]), "rescue")
	defer its.Close()
	c := exec.Command("/proc/self/exe")
	c.Env = append(os.Environ(), rescueEnv+"=1")
	c.ExtraFiles = []*os.File{its}
	c.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	must(t, c.Start())
	t.Cleanup(func() {
		ours.Close()
		c.Wait()
	})
	return ours
}

func rescue() int {
	conn, err := net.FileConn(os.NewFile(rescueFD, "rescue"))
	if err != nil {
		return 1
	}
	var open []int
	for data, control := make([]byte, 1), make([]byte, unix.CmsgSpace(4)); ; {
		n, c, _, _, err := conn.(*net.UnixConn).ReadMsgUnix(data, control)
		if n == 0 || err != nil {
			break
		}
		messages, err := unix.ParseSocketControlMessage(control[:c])
		if err != nil || len(messages) == 0 {
			continue
		}
		if fds, err := unix.ParseUnixRights(&messages[0]); err == nil {
			open = append(open, fds...)
		}
	}
	for _, fd := range open {
		_ = unix.IoctlSetInt(fd, fithaw, 0) // fails if it is not frozen, which is normal
	}
	return 0
}

// entrust sends a directory to the rescuer. The rescuer keeps it open, so its file system can
// only be unmounted lazily.
func entrust(t *testing.T, dir string) {
	t.Helper()
	conn, err := net.FileConn(os.NewFile(uintptr(must1(unix.Dup(rescueFD))(t)), "rescue"))
	must(t, err)
	defer conn.Close()
	f, err := os.Open(dir)
	must(t, err)
	defer f.Close()
	_, _, err = conn.(*net.UnixConn).WriteMsgUnix([]byte{0}, unix.UnixRights(int(f.Fd())), nil)
	must(t, err)
}

func must1[T any](v T, err error) func(*testing.T) T {
	return func(t *testing.T) T {
		t.Helper()
		must(t, err)
		return v
	}
}

// newVolume creates a volume in dir, which should be in memory.
func newVolume(t *testing.T, dir, name, kind string, size int64) *volume {
	t.Helper()
	v := &volume{dir: filepath.Join(dir, name), image: filepath.Join(dir, name+".img"), kind: kind}
	must(t, os.WriteFile(v.image, nil, 0o600))
	must(t, os.Truncate(v.image, size))
	must(t, os.Mkdir(v.dir, 0o755))
	format := []string{"mkfs.ext4", "-q", "-F", "-m", "0", "-E", "lazy_itable_init=0,lazy_journal_init=0", v.image}
	if kind == "xfs" {
		format = []string{"mkfs.xfs", "-q", "-f", v.image}
	}
	program(t, format...)
	program(t, "mount", "-o", "loop,noatime", v.image, v.dir)
	entrust(t, v.dir)
	t.Cleanup(func() {
		if err := unix.Unmount(v.dir, unix.MNT_DETACH); err != nil {
			t.Errorf("unmount %s: %v", v.dir, err)
		}
	})
	return v
}

// copied checks the file system in a copy of the volume's image, and returns the records in it.
func (v *volume) copied(t *testing.T, image string) string {
	t.Helper()
	at := image + ".dir"
	must(t, os.MkdirAll(at, 0o755))
	options := "loop"
	if v.kind == "xfs" {
		options += ",nouuid" // needed since the original is mounted, too
	} else {
		program(t, "e2fsck", "-fn", image)
	}
	program(t, "mount", "-o", options, image, at)
	defer func() {
		if err := unix.Unmount(at, 0); err != nil {
			t.Errorf("unmount a copy: %v", err)
		}
	}()
	b, err := os.ReadFile(filepath.Join(at, recordsFile))
	must(t, err)
	return string(b)
}

var errStillFrozen = errors.New("still frozen")

// written waits until a write has succeeded, and returns how long that took. If the write takes
// longer than the parameter most, the error is errStillFrozen.
func (v *volume) written(most time.Duration) (time.Duration, error) {
	began := time.Now()
	done := make(chan error, 1)
	go func() {
		f, err := os.OpenFile(filepath.Join(v.dir, "probe"), os.O_CREATE|os.O_WRONLY|os.O_TRUNC, 0o600)
		if err == nil {
			_, err = f.WriteString("x")
			err = errors.Join(err, f.Close())
		}
		done <- err
	}()
	select {
	case err := <-done:
		return time.Since(began), err
	case <-time.After(most):
		return most, fmt.Errorf("%s is %w after %v", v.dir, errStillFrozen, most)
	}
}

// frozenAfter is how long a write must wait until its file system counts as frozen.
const frozenAfter = 300 * time.Millisecond

// checkFrozen returns an error unless writes to the volume wait.
func (v *volume) checkFrozen() error {
	_, err := v.written(frozenAfter)
	if errors.Is(err, errStillFrozen) {
		return nil
	}
	return cmp.Or(err, fmt.Errorf("%s is not frozen", v.dir))
}

// program runs a program that must succeed.
func program(t *testing.T, argv ...string) {
	t.Helper()
	if out, err := exec.Command(argv[0], argv[1:]...).CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", strings.Join(argv, " "), err, out)
	}
}
