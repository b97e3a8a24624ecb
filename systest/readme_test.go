package systest

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

// TestFreezeExampleInDocs runs the commands of the example in docs/guides/freezing.md.
func TestFreezeExampleInDocs(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("freezing needs root")
	}
	if !inside(t, unix.CLONE_NEWNET|unix.CLONE_NEWNS|unix.CLONE_NEWPID) {
		return
	}
	ownProc(t)
	// The commands write only to memory, which is gone when this process ends.
	for _, dir := range []string{"/mnt", "/run", "/var/lib"} {
		must(t, unix.Mount("tmpfs", dir, "tmpfs", 0, "mode=755"))
	}
	program(t, "ip", "link", "set", "lo", "up")
	t.Cleanup(func() {
		if f, err := os.Open("/mnt/try"); err == nil {
			_ = unix.IoctlSetInt(int(f.Fd()), fithaw, 0) // in case a failed test left it frozen
			_ = f.Close()
		}
	})
	text, err := os.ReadFile("../docs/guides/freezing.md")
	must(t, err)
	_, rest, ok := strings.Cut(string(text), "To try it on one host, as root, with `bin` in `PATH`:\n\n")
	if !ok {
		t.Fatal("docs/guides/freezing.md has no example to try on one host")
	}
	var script strings.Builder
	for line := range strings.Lines(rest) {
		command, is := strings.CutPrefix(line, "    ")
		if !is {
			break
		}
		script.WriteString(command)
	}
	c := exec.CommandContext(t.Context(), "sh", "-exc", script.String())
	c.Env = append(os.Environ(), "PATH="+filepath.Dir(lockctl)+":"+os.Getenv("PATH"))
	c.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	out, err := c.CombinedOutput()
	if err != nil || !regexp.MustCompile(`(?m)^2 +fsfreeze +frozen +root@\S+ +\d\S* +try +frozen +file system /mnt/try `).Match(out) {
		log, _ := os.ReadFile("/mnt/try.log")
		t.Errorf("the commands ended with %v; want a frozen order in the list:\n%s\n%s", err, out, log)
	}
	program(t, "e2fsck", "-fn", "/mnt/copy.img")
	program(t, "mount", "-o", "loop", "/mnt/copy.img", "/mnt/try")
	defer func() { must(t, unix.Unmount("/mnt/try", 0)) }()
	if b, err := os.ReadFile("/mnt/try/file"); err != nil || len(b) == 0 {
		t.Errorf("the file in the copy has %q, %v; want some content", b, err)
	}
}

func TestFirstStepsWithAReadOnlyHome(t *testing.T) {
	testenv.NeedProgram(t, "make")
	t.Parallel()
	if !inside(t, unix.CLONE_NEWNS) {
		return
	}
	must(t, unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""))
	u, home := newUser(t, nil), t.TempDir()
	must(t, unix.Mount("tmpfs", home, "tmpfs", unix.MS_RDONLY, ""))
	defer func() { must(t, unix.Unmount(home, 0)) }()
	passwd := filepath.Join(u.home, "passwd")
	must(t, os.WriteFile(passwd, []byte("root:x:0:0::"+home+":/bin/sh\n"), 0o644))
	must(t, unix.Mount(passwd, "/etc/passwd", "", unix.MS_BIND, ""))
	defer func() { must(t, unix.Unmount("/etc/passwd", unix.MNT_DETACH)) }()
	must(t, os.Symlink(lockersh, filepath.Join(u.home, "lockersh")))

	plain := "unset LOCKERSH_LOCAL_HOME; HOME=~root; "
	sh := u.shell(nil)
	sh.run(plain+`make -s -f "$1" -o programs try BIN=.`, must1(filepath.Abs("../Makefile"))(t)).want(0, "it works\n")

	// The home may have become read-only after earlier calls.
	for _, dir := range []string{".", ".local/state/lockerd-local", ".local/state/lockerd-local/" + must1(os.Hostname())(t)} {
		must(t, unix.Mount("", home, "", unix.MS_REMOUNT, ""))
		must(t, os.MkdirAll(filepath.Join(home, dir), 0o700))
		must(t, unix.Mount("", home, "", unix.MS_REMOUNT|unix.MS_RDONLY, ""))
		sh.run(plain+"lockersh --local --lock build echo ran").
			want(69, "lockersh: .*read-only file system; make this home directory writable, or give all calls the same LOCKERSH_LOCAL_HOME\n")
	}

	// No temporary directory stands in for a missing home, because PrivateTmp would give one user two servers.
	must(t, os.WriteFile(passwd, []byte("root:x:0:0::"+home+"/none:/bin/sh\n"), 0o644))
	sh.run(plain+"lockersh --local --lock build echo ran").want(69, "lockersh: .*owns no home directory.*LOCKERSH_LOCAL_HOME.*\n")
}
