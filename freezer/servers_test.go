package freezer

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/test/testwait"
)

// playServer makes this process look like a lock server: it takes a server's process name, and
// keeps a file open. In its own mount namespace, it first moves the file's file system to another
// path. Arguments: the mount point in the tests' namespace, and "reads" or "writes" for how the
// file is opened.
func playServer(args []string) {
	const elsewhere = "/mnt"
	flags := map[string]int{"reads": os.O_RDONLY, "writes": os.O_WRONLY}[args[1]]
	err := errors.Join(
		os.WriteFile(args[0]+"/raft.db", nil, 0o600),
		unix.Mount(args[0], elsewhere, "", unix.MS_BIND, ""),
		unix.Unmount(args[0], unix.MNT_DETACH),
		os.WriteFile("/proc/self/comm", []byte(serverName), 0),
	)
	if err == nil {
		_, err = os.OpenFile(elsewhere+"/raft.db", flags, 0)
	}
	if err != nil {
		panic(err)
	}
	fmt.Println("ready")
	awaitStdinEnd()
	os.Exit(0)
}

// A file system to which a lock server writes is refused, wherever the server has it mounted.
func TestFSOfALockServerIsRefused(t *testing.T) {
	needIsolation(t)
	for _, fstype := range fsTypes {
		point := newFS(t, fstype)
		for _, how := range []string{"writes", "reads"} {
			cmd := exec.Command("/proc/self/exe")
			cmd.Env = append(os.Environ(), roleVariable+"=server "+point+" "+how)
			cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWNS}
			a := startCommand(t, cmd)
			o := Order{Targets: []Target{FileSystem(point)}, Timeout: 10 * time.Second}
			_, serr := SurveyFS(o)
			g := mustStart(t)
			_, err := g.Freeze(context.Background(), o)
			if how == "writes" {
				said := fmt.Sprintf("/mnt/raft.db of lockerd (process %d) is on it", a.pid())
				if !errors.Is(err, ErrProtected) || !strings.Contains(fmt.Sprint(err), said) || !errors.Is(serr, ErrProtected) {
					t.Errorf("%s: Freeze returned %v, and SurveyFS %v; want %v", fstype, err, serr, ErrProtected)
				}
			} else if err != nil || serr != nil {
				t.Errorf("%s, which the server only reads: Freeze returned %v, and SurveyFS %v", fstype, err, serr)
			}
			g.Close()
			testwait.Until(t, "the guards' end", func() bool { return len(guardPIDs(t)) == 0 })
			// A server that was killed no longer counts, even while it is a zombie.
			if err := syscall.Kill(a.pid(), syscall.SIGKILL); err != nil {
				t.Fatal(err)
			}
			testwait.Until(t, "the server's end", func() bool { return stateOf(a.pid()) == "Z" })
			if _, err := SurveyFS(o); err != nil {
				t.Errorf("%s, whose server is dead: SurveyFS returned %v", fstype, err)
			}
			a.kill()
		}
	}
}

// If protected data is on an overlay, its upper file system is refused. It makes no difference
// whether the overlay was mounted with absolute or relative paths.
func TestFSUnderAProtectedOverlayIsRefused(t *testing.T) {
	needIsolation(t)
	upper, lower := newFS(t, "ext4"), newFS(t, "btrfs")
	over := t.TempDir()
	mustRun(t, "mkdir", upper+"/upper", upper+"/work")
	for _, in := range []string{upper, "/"} {
		named := strings.TrimPrefix(upper, in)
		named = strings.TrimPrefix(named, "/")
		if named != "" {
			named += "/"
		}
		mount := exec.Command("mount", "-t", "overlay", "-o",
			fmt.Sprintf("lowerdir=%s,upperdir=%supper,workdir=%swork", lower, named, named), "overlay", over)
		mount.Dir = in
		if out, err := mount.CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		for _, point := range []string{upper, lower} {
			o := Order{Targets: []Target{FileSystem(point)}, Timeout: 10 * time.Second, Protect: []string{over + "/to/come"}}
			_, err := SurveyFS(o)
			if point == upper && !errors.Is(err, ErrProtected) || point == lower && err != nil {
				t.Errorf("mounted from %s: SurveyFS(%s) returned %v; want %v for %s only", in, point, err, ErrProtected, upper)
			}
		}
		mustRun(t, "umount", over)
	}
}
