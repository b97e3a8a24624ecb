package procfs

import (
	"errors"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

func TestChildrenOfAllThreadsAreFound(t *testing.T) {
	started := make(chan *exec.Cmd)
	go func() {
		runtime.LockOSThread()
		c := exec.Command("sleep", "1000")
		if err := c.Start(); err != nil {
			t.Error(err)
		}
		started <- c
		started <- nil // keeps this thread alive until the test has looked
	}()
	c := <-started
	all := Self.Children()
	if !slices.Contains(all, c.Process.Pid) {
		t.Errorf("got the children %v, want %d among them", all, c.Process.Pid)
	}
	<-started
	_ = c.Process.Kill()
	_ = c.Wait()
}

func TestParseFDInfo(t *testing.T) {
	flags, mnt, ok := parseFDInfo("pos:\t0\nflags:\t0100002\nmnt_id:\t29\nino:\t7\n")
	if !ok || flags != 0o100002 || mnt != 29 {
		t.Errorf("got flags %o, mount %d, %v; want 100002, 29, true", flags, mnt, ok)
	}
	for _, bad := range []string{"", "pos:\t0\n", "flags:\t0100002\n", "mnt_id:\t29\n", "flags:\t9\nmnt_id:\t29\n", "flags:\t0\nmnt_id:\tx\n"} {
		if _, _, ok := parseFDInfo(bad); ok {
			t.Errorf("%q is accepted", bad)
		}
	}
}

func FuzzFDInfo(f *testing.F) {
	f.Add("pos:\t0\nflags:\t0100002\nmnt_id:\t29\nino:\t7\n")
	f.Fuzz(func(t *testing.T, text string) {
		if _, mount, ok := parseFDInfo(text); ok && mount < 0 {
			t.Errorf("%q: got the negative mount id %d", text, mount)
		}
	})
}

// oddName is a process name that imitates lines of the files status and stat.
const oddName = "a) 9\nPPid:\t7"

// startShell starts a shell with the name oddName, which ignores SIGUSR1. The shell runs until end
// is called, or the test ends.
func startShell(t *testing.T, env []string, files ...*os.File) (pid int, end func()) {
	t.Helper()
	program := filepath.Join(t.TempDir(), oddName)
	if err := os.Symlink("/bin/sh", program); err != nil {
		t.Fatal(err)
	}
	c := &exec.Cmd{Path: program, Args: []string{"my shell", "-c", "trap '' USR1; echo; read x"}, Env: env, ExtraFiles: files}
	in, inErr := c.StdinPipe()
	out, outErr := c.StdoutPipe()
	if err := errors.Join(inErr, outErr, c.Start()); err != nil {
		t.Fatal(err)
	}
	end = func() {
		_ = in.Close()
		_ = c.Wait()
	}
	t.Cleanup(end)
	if _, err := out.Read(make([]byte, 1)); err != nil {
		t.Fatal(err)
	}
	return c.Process.Pid, end
}

func TestProcessWithAnOddNameIsReadCorrectly(t *testing.T) {
	pid, _ := startShell(t, nil)
	d := Of(pid)
	if d.Name() != oddName || d.Argv0() != "my shell" {
		t.Errorf("got the name %q and argv[0] %q, want %q and %q", d.Name(), d.Argv0(), oddName, "my shell")
	}
	testenv.Need(t, testenv.SignalMasks)
	if got, err := d.Status("PPid"); err != nil || got != strconv.Itoa(os.Getpid()) {
		t.Errorf("got the parent %q, %v; want %d", got, err, os.Getpid())
	}
	if mask, err := d.Signals("SigIgn"); err != nil || mask&(1<<(syscall.SIGUSR1-1)) == 0 {
		t.Errorf("got the ignored signals %x, %v; want SIGUSR1 among them", mask, err)
	}
	table, err := Table()
	if got := pidsOf(Descendants(table, os.Getpid())); err != nil || !slices.Contains(got, pid) {
		t.Errorf("got the descendants %v, %v; want %d among them", got, err, pid)
	}
}

func TestGetenvKeepsAllBytesAndMatchesWholeNames(t *testing.T) {
	pid, _ := startShell(t, []string{"XA=1", "AX=2", "A= caf\xe9\nB=3"})
	for name, want := range map[string]string{"A": " caf\xe9\nB=3", "XA": "1", "B": ""} {
		if got, err := Of(pid).Getenv(name); err != nil || got != want {
			t.Errorf("%s: got %q, %v; want %q", name, got, err, want)
		}
	}
}

func TestOpenFileHasItsNameFlagsAndMount(t *testing.T) {
	f, err := os.OpenFile(os.DevNull, os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	pid, _ := startShell(t, nil, f)
	files, err := Of(pid).OpenFiles()
	if got := maps.Collect(files); err != nil || got[3] != os.DevNull {
		t.Errorf("got the files %v, %v; want %s at 3", got, err, os.DevNull)
	}
	testenv.Need(t, testenv.MountIDs)
	flags, id, ok := Of(pid).FDInfo(3)
	if !ok || flags&syscall.O_ACCMODE != syscall.O_WRONLY {
		t.Errorf("got the flags %o, %v; want O_WRONLY", flags, ok)
	}
	mounts, err := Of(pid).Mounts()
	if !slices.ContainsFunc(mounts, func(m Mount) bool { return m.ID == id && strings.HasPrefix(os.DevNull, m.Point) }) {
		t.Errorf("got the mounts %v, %v; want %s in mount %d", mounts, err, os.DevNull, id)
	}
}

func TestErrorsForAnEndedProcessMeanGone(t *testing.T) {
	pid, end := startShell(t, nil)
	end()
	d, errs := Of(pid), map[string]error{}
	_, errs["Stat"] = d.Stat()
	_, errs["Signals"] = d.Signals("SigCgt")
	_, errs["Getenv"] = d.Getenv("A")
	_, errs["Cgroup"] = d.Cgroup()
	_, errs["Namespace"] = d.Namespace("pid")
	_, errs["Threads"] = d.Threads()
	_, errs["OpenFiles"] = d.OpenFiles()
	_, errs["Mounts"] = d.Mounts()
	for method, err := range errs {
		if !Gone(err) {
			t.Errorf("%s: got %v, want ENOENT or ESRCH", method, err)
		}
	}
}

func TestDescendantsComeAfterTheirParentsEvenInACycle(t *testing.T) {
	table := []Stat{
		{PID: 2, Parent: 9},
		{PID: 5, Parent: 1},
		{PID: 8, Parent: 5},
		{PID: 9, Parent: 5},
		{PID: 20, Parent: 21},
		{PID: 21, Parent: 20},
	}
	for root, want := range map[int][]int{5: {8, 9, 2}, 2: nil, 99: nil, 20: {21, 20}} {
		if got := pidsOf(Descendants(table, root)); !slices.Equal(got, want) {
			t.Errorf("below %d: got %v, want %v", root, got, want)
		}
	}
}

func pidsOf(list []Stat) (pids []int) {
	for _, s := range list {
		pids = append(pids, int(s.PID))
	}
	return pids
}

func TestChildHasOurNamespace(t *testing.T) {
	pid, _ := startShell(t, nil)
	ours, ourErr := Self.Namespace("pid")
	theirs, theirErr := Of(pid).Namespace("pid")
	if ours == 0 || ours != theirs {
		t.Errorf("got %d (%v) for us, and %d (%v) for our child", ours, ourErr, theirs, theirErr)
	}
}

func TestOurThreadsAreNotChildrenOfOurParent(t *testing.T) {
	if os.Getppid() == 0 {
		t.Skip("the parent is in another pid namespace")
	}
	for _, id := range Of(os.Getppid()).Children() {
		_, err := os.Stat(Self.Path("task/" + strconv.Itoa(id)))
		if err == nil && id != os.Getpid() {
			t.Errorf("our thread %d counts as a child", id)
		}
	}
}
