package freezer

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"golang.org/x/sys/unix"
)

// A process that waits for a frozen file system cannot be killed. If a file system is still
// frozen when the tests end, the rescuer thaws it. The rescuer is a process outside of the
// tests' pid namespace. In case a test hangs, it also thaws every file system that is older
// than rescueTime. No test needs one for that long, even on a busy machine.
const (
	rescueSocket = 3
	rescueTime   = 4 * time.Minute
)

func startRescuer() (*os.File, error) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	theirs := os.NewFile(uintptr(pair[1]), "rescuer")
	defer theirs.Close()
	cmd := exec.Command("/proc/self/exe")
	cmd.Env = append(os.Environ(), roleVariable+"=rescuer")
	cmd.ExtraFiles = []*os.File{theirs}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	return os.NewFile(uintptr(pair[0]), "rescuer"), cmd.Start()
}

// playRescuer gets "+PATH" after a file system was mounted, and "-PATH" after it was
// unmounted. Another "+PATH" restarts the time limit of that file system. Each message comes
// with a descriptor of the tests' mount namespace.
func playRescuer([]string) {
	watched := map[string]time.Time{}
	polls := []unix.PollFd{{Fd: rescueSocket, Events: unix.POLLIN}}
	buf, oob := make([]byte, 4096), make([]byte, unix.CmsgSpace(4))
	for {
		for path, since := range watched {
			if time.Since(since) > rescueTime {
				forceThaw(path)
				watched[path] = time.Now()
			}
		}
		if n, _ := unix.Poll(polls, 500); n < 1 {
			continue
		}
		n, oobn, _, _, err := unix.Recvmsg(rescueSocket, buf, oob, unix.MSG_CMSG_CLOEXEC)
		if err == unix.EINTR {
			continue
		}
		if err != nil || n == 0 {
			break
		}
		if ns := receivedFD(oob[:oobn]); ns >= 0 {
			if err := errors.Join(unix.Unshare(unix.CLONE_FS), unix.Setns(ns, unix.CLONE_NEWNS)); err != nil {
				panic(err)
			}
			_ = unix.Close(ns)
		}
		if delete(watched, string(buf[1:n])); buf[0] == '+' {
			watched[string(buf[1:n])] = time.Now()
		}
	}
	// The tests have ended, but a guard may still be about to freeze. So thaw repeatedly for
	// two seconds.
	for range 20 * min(len(watched), 1) {
		for path := range watched {
			forceThaw(path)
		}
		time.Sleep(100 * time.Millisecond)
	}
	os.Exit(0)
}

func forceThaw(path string) {
	if fd, err := unix.Open(path, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0); err == nil {
		_ = freezeIoctl(fd, fithaw)
		_ = unix.Close(fd)
	}
}

func tellRescuer(tb testing.TB, text string) {
	tb.Helper()
	ns, err := os.Open("/proc/self/ns/mnt")
	if err == nil {
		err = unix.Sendmsg(rescueSocket, []byte(text), unix.UnixRights(int(ns.Fd())), nil, 0)
		_ = ns.Close()
	}
	if err != nil {
		tb.Fatal("tell the rescuer:", err)
	}
}

// playWriter appends a line to a file for each line of input.
func playWriter(args []string) {
	f, err := os.OpenFile(args[0], os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		panic(err)
	}
	fmt.Println("ready")
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		if _, err := fmt.Fprintln(f, lines.Text()); err != nil {
			panic(err)
		}
		fmt.Println("written")
	}
	os.Exit(0)
}

// playFS calls FS. Arguments: the mount, the flags and the timeout.
func playFS(args []string) {
	frozen, err := FS(context.Background(), args[0], FSFlags(intArg(args[1:])), intArg(args[2:]))
	fmt.Println(frozen, err)
	os.Exit(0)
}

// playFSHolder freezes file systems by a guard, and waits. Arguments: the timeout, whether to
// detach (true or false), and the mounts.
func playFSHolder(args []string) {
	timeout, err := time.ParseDuration(args[0])
	if err != nil {
		panic(err)
	}
	o := Order{Timeout: timeout, Detach: args[1] == "true"}
	for _, m := range args[2:] {
		o.Targets = append(o.Targets, FileSystem(m))
	}
	g, err := Start(context.Background(), "")
	if err != nil {
		panic(err)
	}
	fmt.Println("ready")
	if _, err = g.Freeze(context.Background(), o); err == nil {
		var s State
		if s, err = g.State(); err == nil {
			fmt.Println("frozen", s.Guard)
		}
	}
	if err != nil {
		fmt.Println(err)
	}
	awaitStdinEnd()
	os.Exit(0)
}

var imageCount int

// mustRun runs a program. A failure ends the test.
func mustRun(tb testing.TB, argv ...string) {
	tb.Helper()
	if out, err := exec.Command(argv[0], argv[1:]...).CombinedOutput(); err != nil {
		tb.Fatalf("%v: %v\n%s", argv, err, out)
	}
}

// newFS makes a file system in memory and mounts it. At the end of the test it is thawed and
// unmounted.
func newFS(tb testing.TB, fstype string, options ...string) (point string) {
	tb.Helper()
	imageCount++
	point = "/run/fs" + strconv.Itoa(imageCount)
	image, size := point+".img", int64(64<<20)
	mkfs := []string{"mkfs.ext4", "-q", "-F"}
	switch fstype {
	case "xfs":
		mkfs, size = []string{"mkfs.xfs", "-q"}, 320<<20
	case "btrfs":
		mkfs, size = []string{"mkfs.btrfs", "-q"}, 160<<20
	}
	if err := errors.Join(os.WriteFile(image, nil, 0o600), os.Truncate(image, size), os.Mkdir(point, 0o755)); err != nil {
		tb.Fatal(err)
	}
	mustRun(tb, append(mkfs, image)...)
	mustRun(tb, "mount", "-t", fstype, "-o", strings.Join(append(options, "loop"), ","), image, point)
	tellRescuer(tb, "+"+point)
	tb.Cleanup(func() {
		thawByHand(tb, point)
		testwait.Until(tb, "the end of a mount", func() bool { return unix.Unmount(point, 0) == nil })
		tellRescuer(tb, "-"+point)
		_ = os.Remove(image)
		_ = os.Remove(point)
	})
	return point
}

// thawByHand ends all guards, and thaws the file system even if another program has frozen it.
func thawByHand(tb testing.TB, point string) {
	tb.Helper()
	for _, pid := range guardPIDs(tb) {
		_ = syscall.Kill(pid, syscall.SIGTERM)
	}
	testwait.Until(tb, "the end of the guards", func() bool { return len(guardPIDs(tb)) == 0 })
	if _, err := Recover(""); err != nil {
		tb.Error(err)
	}
	forceThaw(point)
}

// frozenFS reports whether a file system is frozen. It asks the kernel, and does not read the
// journals.
func frozenFS(tb testing.TB, point string) bool {
	tb.Helper()
	f, err := openFS(must(procfs.Self.Mounts()), point)
	if err != nil {
		tb.Fatal(err)
	}
	defer f.close()
	frozen, err := f.probe()
	if err != nil {
		tb.Fatal(err)
	}
	return frozen
}

// awaitNoLeftovers waits until the guards' directory is empty.
func awaitNoLeftovers(tb testing.TB) {
	tb.Helper()
	var left []string
	defer func() {
		for _, l := range left {
			text, _ := os.ReadFile(l)
			tb.Logf("a guard has left %s behind: %s", l, text)
		}
	}()
	testwait.Until(tb, "an empty directory of the guards", func() bool {
		left, _ = filepath.Glob("/run/freezer/*")
		return len(left) == 0
	})
}
