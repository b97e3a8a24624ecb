package freezer

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"golang.org/x/sys/unix"
)

// playContainer is the init of a pid namespace, as in a container. It makes a detached freeze
// of a file system. When this process ends, the namespace ends, and with it the guard.
// Arguments: the mount, the timeout and the directory for journals.
func playContainer(args []string) {
	timeout, err := time.ParseDuration(args[1])
	if err == nil {
		err = errors.Join(os.Setenv(dirVariable, args[2]), unix.Mount("proc", "/proc", "proc", 0, ""))
	}
	if err != nil {
		panic(err)
	}
	fmt.Println("ready")
	s, err := FreezeFS(context.Background(), args[0], timeout)
	fmt.Println("frozen", s.Guard, err)
	awaitStdinEnd()
	os.Exit(0)
}

// startContainer starts playContainer in a new pid namespace, and waits until the file system
// is frozen. It returns the process and the pid of its guard.
func startContainer(t *testing.T, point string, timeout time.Duration, dir string) (a *roleProcess, guard int) {
	t.Helper()
	before := guardPIDs(t)
	cmd := exec.Command("/proc/self/exe")
	cmd.Env = append(os.Environ(), fmt.Sprintf("%s=container %s %v %s", roleVariable, point, timeout, dir))
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWPID | unix.CLONE_NEWNS}
	a = startCommand(t, cmd)
	if line := a.line(t); !strings.HasPrefix(line, "frozen ") || !strings.HasSuffix(line, "<nil>") {
		t.Fatalf("the container printed %q, want frozen without an error", line)
	}
	for _, pid := range guardPIDs(t) {
		if !slices.Contains(before, pid) {
			return a, pid
		}
	}
	t.Fatal("no new guard is found")
	return nil, 0
}

// When a container ends, its guard dies with it. What the guard had frozen is thawed by the
// next call of Recover, ThawFS or Start, and at once if an executor runs.
func TestThawAfterAContainerEnds(t *testing.T) {
	needIsolation(t)
	for _, by := range []string{"Recover", "ThawFS", "Start", "Executor"} {
		point := newFS(t, "ext4")
		a, guard := startContainer(t, point, -1, Dir())
		if s := query(t, point); !s.Frozen || s.Lost || s.By == nil || s.By.Guard != guard || !s.By.Detached {
			t.Errorf("%s: got %+v, want a detached freeze by guard %d", by, s, guard)
		}
		var x *Executor
		if by == "Executor" {
			x = must(NewExecutor(ExecutorConfig{FS: true}))
		}
		a.kill()
		switch by {
		case "Recover":
			if s := query(t, point); !s.Frozen || !s.Lost || s.By == nil {
				t.Errorf("%s: got %+v, want a lost freeze", by, s)
			}
			if done, err := Recover(""); err != nil || len(done) != 1 || done[0].FileSystems != 1 {
				t.Errorf("%s: got %+v, %v; want 1 file system", by, done, err)
			}
		case "ThawFS":
			if err := ThawFS(t.Context(), point); err != nil {
				t.Errorf("%s: %v", by, err)
			}
		case "Start":
			mustStart(t).Close()
		case "Executor":
			testwait.Until(t, "the thaw", func() bool { return !frozenFS(t, point) })
			if err := x.Close(); err != nil {
				t.Errorf("%s: %v", by, err)
			}
		}
		if frozenFS(t, point) {
			t.Errorf("%s: still frozen", by)
		}
		testwait.Until(t, "the guards' end", func() bool { return len(guardPIDs(t)) == 0 })
		awaitNoLeftovers(t)
	}
}

// If the guard of a container has frozen a file system, a process outside the container cannot
// freeze it too, but can thaw it.
func TestContainerGuardIsRespected(t *testing.T) {
	needIsolation(t)
	point := newFS(t, "ext4")
	_, guard := startContainer(t, point, -1, Dir())
	if _, err := FreezeFS(t.Context(), point, -1); !errors.Is(err, ErrAlreadyFrozen) || !strings.Contains(err.Error(), fmt.Sprintf("by guard %d", guard)) {
		t.Errorf("got %v, want %v by guard %d", err, ErrAlreadyFrozen, guard)
	}
	if done, err := Recover(""); err != nil || len(done) != 0 || !frozenFS(t, point) {
		t.Errorf("Recover: got %+v, %v; want nothing", done, err)
	}
	if err := ThawFS(t.Context(), point); err != nil || frozenFS(t, point) {
		t.Errorf("ThawFS failed, or has not thawed: %v", err)
	}
	testwait.Until(t, "the guard's end", func() bool { return len(guardPIDs(t)) == 0 })
	awaitNoLeftovers(t)
}

// List cannot check the processes that the guard of a container has stopped, so it counts those
// in the journal.
func TestListCountsProcessesOfAContainer(t *testing.T) {
	needIsolation(t)
	self := process{int32(os.Getpid()), 1}
	j := must(createJournal(must(ensureDir(Dir())), record{
		Boot: bootID(), PIDNS: pidNamespace() + 1, Guard: self, Requester: self, Targets: []Target{Machine()},
	}))
	defer j.remove()
	if err := j.note(entry{kind: entrySince, nanos: 1}, entry{kind: entryPID, pid: 4000000, start: 1}, entry{kind: entryPID, pid: 4000001, start: 1}); err != nil {
		t.Fatal(err)
	}
	if all, err := List(""); err != nil || len(all) != 1 || all[0].Report.Processes != 2 {
		t.Errorf("got %+v, %v; want one freeze of 2 processes", all, err)
	}
}

// The guard of a container is never stopped, even if its journal is in another directory.
func TestContainerGuardIsNeverStopped(t *testing.T) {
	needIsolation(t)
	elsewhere := t.TempDir()
	mustRun(t, "mount", "-t", "tmpfs", "-o", "mode=700", "tmpfs", elsewhere)
	t.Cleanup(func() { mustRun(t, "umount", elsewhere) })
	for _, dir := range []string{Dir(), elsewhere} {
		point := newFS(t, "ext4")
		a, guard := startContainer(t, point, -1, dir)
		if _, err := mustStart(t).Freeze(t.Context(), Order{Targets: []Target{Processes(guard)}}); !errors.Is(err, ErrSelf) {
			t.Errorf("by its pid: got %v, want %v", err, ErrSelf)
		}
		for _, target := range []Target{Tree(a.pid()), Machine()} {
			o := machineOrder()
			o.Targets = []Target{target}
			g, r := mustFreeze(t, o)
			if r.Processes == 0 || stateOf(a.pid()) != "T" || stateOf(guard) == "T" {
				t.Errorf("%v, %d processes: the container is in state %s, want T; its guard is in state %s, want it to run", target, r.Processes, stateOf(a.pid()), stateOf(guard))
			}
			if err := g.Thaw(); err != nil {
				t.Fatal(err)
			}
		}
		a.kill()
		if _, err := Recover(dir); err != nil || frozenFS(t, point) {
			t.Errorf("still frozen after Recover: %v", err)
		}
		testwait.Until(t, "the guards' end", func() bool { return len(guardPIDs(t)) == 0 })
	}
}

// A cgroup is refused if the guard of a container is in it.
func TestCgroupWithAGuardIsRefused(t *testing.T) {
	needIsolation(t)
	point := newFS(t, "ext4")
	a, guard := startContainer(t, point, -1, Dir())
	dir := newCgroup(t, a.pid(), guard)
	if _, err := mustStart(t).Freeze(t.Context(), Order{Targets: []Target{Cgroup(dir)}}); !errors.Is(err, ErrSelf) {
		t.Errorf("got %v, want %v", err, ErrSelf)
	}
	a.kill()
	if _, err := Recover(""); err != nil || frozenFS(t, point) {
		t.Errorf("still frozen after Recover: %v", err)
	}
}

// Recover thaws a file system for a dead guard of another pid namespace, but leaves that
// namespace's processes alone. If another program then freezes the file system, Recover leaves
// it frozen.
func TestRecoverLeavesOtherPIDNamespaces(t *testing.T) {
	needIsolation(t)
	point := newFS(t, "ext4")
	f := must(openFS(must(procfs.Self.Mounts()), point))
	defer f.close()
	victim := startRole(t, "sleepers 0")
	_ = syscall.Kill(victim.pid(), syscall.SIGSTOP)
	testwait.Until(t, "a stopped process", func() bool { return stateOf(victim.pid()) == "T" })
	s := must(procfs.Read(victim.pid()))
	dir := must(ensureDir(Dir()))
	j := must(createJournal(dir, record{Boot: bootID(), PIDNS: 1, Guard: process{1, 1}, Requester: process{1, 1}}))
	if err := j.note(entry{kind: entryPID, pid: s.PID, start: s.Start}, f.entry()); err != nil {
		t.Fatal(err)
	}
	_ = j.file.Close()
	if err := f.ioctl(fifreeze); err != nil {
		t.Fatal(err)
	}
	if done, err := Recover(""); err != nil || len(done) != 1 || done[0].String() != "1 file system" || frozenFS(t, point) {
		t.Errorf("got %+v, %v; want 1 file system", done, err)
	}
	stillFrozen := freezeByHand(t, point)
	if done, err := Recover(""); err != nil || len(done) != 0 {
		t.Errorf("second Recover: got %+v, %v; want nothing", done, err)
	}
	if !stillFrozen() || stateOf(victim.pid()) != "T" {
		t.Error("Recover has thawed a freeze of another program, or continued the process")
	}
	rec, err := readRecord(must(os.Open(j.path)))
	if err != nil || rec.ID != j.rec.ID || len(rec.entries) != 1 || rec.entries[0].pid != s.PID {
		t.Errorf("the journal now has %+v (%v), want only process %d", rec, err, s.PID)
	}
	if !mayHaveProcesses(pidNamespace()) || mayHaveProcesses(1) {
		t.Error("mayHaveProcesses is false for our pid namespace, or true for one without processes")
	}
}

// If Recover can see neither the mount nor the device of a file system, it reports an error and
// keeps the journal.
func TestRecoverKeepsJournalOfUnseenMounts(t *testing.T) {
	needIsolation(t)
	for _, fstype := range fsTypes {
		point := newFS(t, fstype)
		s, err := FreezeFS(t.Context(), point, -1)
		if err != nil {
			t.Fatal(err)
		}
		_ = syscall.Kill(s.Guard, syscall.SIGKILL)
		testwait.Until(t, "the guard's end", func() bool { return len(guardPIDs(t)) == 0 })
		cmd := exec.Command("/proc/self/exe")
		cmd.Env = append(os.Environ(), roleVariable+"=hidden "+point)
		cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWNS}
		a := startCommand(t, cmd)
		if line := a.line(t); !strings.HasPrefix(line, "cannot thaw the "+fstype+" file system of /dev/loop") {
			t.Errorf("%s: Recover returned %q, want an error with the device", fstype, line)
		}
		if left, _ := filepath.Glob(Dir() + "/*" + journalSuffix); len(left) != 1 || !frozenFS(t, point) {
			t.Errorf("%s: the journals are %v, want one, and a frozen file system", fstype, left)
		}
		if done, err := Recover(""); err != nil || len(done) != 1 || done[0].FileSystems != 1 || frozenFS(t, point) {
			t.Errorf("%s: Recover with the mount visible: got %+v, %v; want 1 file system", fstype, done, err)
		}
	}
}

// playHidden calls Recover in a mount namespace without the file system and its device.
func playHidden(args []string) {
	if err := errors.Join(
		unix.Unmount(args[0], unix.MNT_DETACH),
		unix.Mount("tmpfs", "/dev", "tmpfs", 0, ""),
	); err != nil {
		panic(err)
	}
	fmt.Println("ready")
	done, err := Recover("")
	fmt.Println(err, done)
	os.Exit(0)
}

// ThawFS and an executor also work if the guard is outside of their pid namespace. Such a
// guard has no pid in that namespace.
func TestGuardWorksAcrossPIDNamespaces(t *testing.T) {
	needIsolation(t)
	for _, how := range []string{"thaw", "watch"} {
		point := newFS(t, "ext4")
		s, err := FreezeFS(t.Context(), point, -1)
		if err != nil {
			t.Fatal(err)
		}
		cmd := exec.Command("/proc/self/exe")
		cmd.Env = append(os.Environ(), roleVariable+"=inner "+how+" "+point)
		cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWPID | unix.CLONE_NEWNS}
		a := startCommand(t, cmd)
		if how == "watch" {
			_ = syscall.Kill(s.Guard, syscall.SIGKILL)
		} else if line := a.line(t); line != "<nil>" {
			t.Errorf("ThawFS returned %s", line)
		}
		testwait.Until(t, "the thaw from inside", func() bool { return !frozenFS(t, point) })
		testwait.Until(t, "the guard's end", func() bool { return len(guardPIDs(t)) == 0 })
		awaitNoLeftovers(t)
		a.kill()
	}
}

// playInner thaws a file system, or runs an executor, in a new pid namespace.
func playInner(args []string) {
	if err := unix.Mount("proc", "/proc", "proc", 0, ""); err != nil {
		panic(err)
	}
	if args[0] == "watch" {
		must(NewExecutor(ExecutorConfig{FS: true}))
	}
	fmt.Println("ready")
	if args[0] == "thaw" {
		fmt.Println(ThawFS(context.Background(), args[1]))
	}
	awaitStdinEnd()
	os.Exit(0)
}

func TestParseLock(t *testing.T) {
	got, ok := parseLock("3: FLOCK  ADVISORY  WRITE 4711 fe:1a:1403 0 EOF\n")
	if want := (fileLock{4711, unix.Mkdev(0xfe, 0x1a), 1403}); !ok || got != want {
		t.Errorf("got %+v, %v; want %+v", got, ok, want)
	}
	for _, other := range []string{
		"", "3: FLOCK  ADVISORY  READ 4711 fe:01:1403 0 EOF", "3: POSIX  ADVISORY  WRITE 4711 fe:01:1403 0 EOF",
		"3: -> FLOCK  ADVISORY  WRITE 4711 fe:01:1403 0 EOF", "3: FLOCK  ADVISORY  WRITE -1 fe:01:1403 0 EOF",
		"3: FLOCK  ADVISORY  WRITE 4711 <none>:0 0 EOF", "3: FLOCK  ADVISORY  WRITE 4711 fe:x1:1403 0 EOF",
	} {
		if l, ok := parseLock(other); ok {
			t.Errorf("%q: got %+v, want no lock", other, l)
		}
	}
}
