package freezer

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"golang.org/x/sys/unix"
)

// fileChanges has functions that change a file or its directory. Each of them writes to the
// file system.
var fileChanges = map[string]func(path string) error{
	"overwrite": func(path string) error {
		f, err := os.OpenFile(path, os.O_WRONLY, 0)
		if err == nil {
			_, err = f.Write([]byte("x"))
		}
		return err
	},
	"append": func(path string) error {
		f, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND, 0)
		if err == nil {
			_, err = f.Write([]byte("x"))
		}
		return err
	},
	"truncate": func(path string) error { return os.Truncate(path, 1) },
	"chmod":    func(path string) error { return os.Chmod(path, 0o640) },
	"utimes":   func(path string) error { return os.Chtimes(path, time.Now(), time.Now()) },
	"setxattr": func(path string) error { return unix.Setxattr(path, "user.test", []byte("x"), 0) },
	"link":     func(path string) error { return os.Link(path, path+".link") },
	"rename":   func(path string) error { return os.Rename(path, path+".new") },
	"remove":   os.Remove,
	"create":   func(path string) error { return os.WriteFile(path+".created", nil, 0o600) },
	"mkdir":    func(path string) error { return os.Mkdir(path+".dir", 0o700) },
}

// playChanger changes a file after it has read a line. Arguments: a key of fileChanges and the
// path.
func playChanger(args []string) {
	fmt.Println("ready")
	_, _ = os.Stdin.Read(make([]byte, 1))
	fmt.Println(fileChanges[args[0]](args[1]))
	os.Exit(0)
}

func init() { roles["changer"] = playChanger }

// A frozen file system blocks every process that changes something, and none that reads. It
// cannot be remounted read-only. TestHeldFSCannotBeUnmounted checks that it cannot be
// unmounted. The data on its device is consistent, and does not change.
func TestFrozenFSBlocksAllChanges(t *testing.T) {
	needIsolation(t)
	check := map[string][]string{
		"ext4":  {"e2fsck", "-fn"},
		"xfs":   {"xfs_repair", "-n"},
		"btrfs": {"btrfs", "check", "--readonly"},
	}
	for _, fstype := range fsTypes {
		point := newFS(t, fstype)
		waiting := map[string]*roleProcess{}
		for change := range fileChanges {
			path := point + "/" + change
			if err := os.WriteFile(path, []byte("before"), 0o600); err != nil {
				t.Fatal(err)
			}
			waiting[change] = startRole(t, "changer "+change+" "+path)
		}
		g, _ := mustFreeze(t, Order{Targets: []Target{FileSystem(point)}, Timeout: time.Minute})
		for change, a := range waiting {
			fmt.Fprintln(a.stdin)
			testwait.Until(t, fstype+": the process to block: "+change, func() bool { return isBlocked(a.pid()) })
		}
		for change, a := range waiting {
			path := point + "/" + change
			text, err := os.ReadFile(path)
			st, serr := os.Stat(path)
			if err != nil || serr != nil || string(text) != "before" || st.Mode() != 0o600 {
				t.Errorf("%s, %s: the file has changed, or cannot be read: %q, %v, %v, %v", fstype, change, text, err, st, serr)
			}
			testwait.Until(t, fstype+": the process to be blocked still: "+change, func() bool { return isBlocked(a.pid()) })
		}
		if names, err := os.ReadDir(point); err != nil || len(names) < len(fileChanges) {
			t.Errorf("%s: the directory has %v (%v), want at least %d files", fstype, names, err, len(fileChanges))
		}
		if err := unix.Mount("", point, "", unix.MS_REMOUNT|unix.MS_RDONLY, ""); !errors.Is(err, unix.EBUSY) {
			t.Errorf("%s: remount: got %v, want %v", fstype, err, unix.EBUSY)
		}
		copied, again := point+".copy", point+".again"
		t.Cleanup(func() { _, _ = os.Remove(copied), os.Remove(again) })
		mustRun(t, "cp", "--sparse=always", point+".img", copied)
		mustRun(t, "cp", "--sparse=always", point+".img", again)
		mustRun(t, "cmp", copied, again)
		mustThaw(t, g)
		for change, a := range waiting {
			if line := a.line(t); line != "<nil>" {
				t.Errorf("%s, %s: after the thaw the process printed %s, want <nil>", fstype, change, line)
			}
		}
		if fstype == "xfs" { // xfs_repair refuses the copy until a mount has replayed its log, even if the log is empty
			dir := t.TempDir()
			mustRun(t, "mount", "-o", "loop,nouuid", copied, dir)
			mustRun(t, "umount", dir)
		}
		mustRun(t, append(check[fstype], copied)...)
	}
}

// Errors of the kernel become the errors of freezefs(2).
func TestFSKernelErrors(t *testing.T) {
	f := &fileSystem{Mount: &procfs.Mount{Type: "nfs4"}, path: "/mnt/a"}
	for errno, want := range map[unix.Errno]error{
		unix.EBUSY: ErrAlreadyFrozen, unix.EOPNOTSUPP: ErrNotSupported, unix.ENOTTY: ErrNotSupported,
		unix.ENOMEM: ErrNoMemory, unix.EPERM: ErrPermission, unix.EIO: unix.EIO, unix.EINVAL: unix.EINVAL,
	} {
		if err := f.convertError(errno); !errors.Is(err, want) || !strings.HasPrefix(err.Error(), "/mnt/a: ") {
			t.Errorf("%v: got %v, want %v", errno, err, want)
		}
		// The guard sends the error to the requester in a message. errors.Is must still match
		// an error of this package afterwards. A plain errno arrives only as text.
		m := errorMessage(opFailed, f.convertError(errno))
		if _, number := want.(unix.Errno); !number && !errors.Is(m.failure(), want) {
			t.Errorf("%v: the requester gets %v, want %v", errno, m.failure(), want)
		}
	}
	if err := f.convertError(nil); err != nil {
		t.Errorf("convertError(nil) returned %v, want <nil>", err)
	}
}
