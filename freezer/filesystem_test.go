package freezer

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"golang.org/x/sys/unix"
)

var fsTypes = []string{"ext4", "xfs", "btrfs"}

func optionsOf(tb testing.TB, point string) string {
	tb.Helper()
	for _, m := range must(procfs.Self.Mounts()) {
		if m.Point == point {
			return m.Options
		}
	}
	tb.Fatal("not mounted:", point)
	return ""
}

func query(tb testing.TB, point string) FSState {
	tb.Helper()
	s, err := QueryFS(point)
	if err != nil {
		tb.Fatal(err)
	}
	return s
}

func TestWriterWaitsForTheThaw(t *testing.T) {
	needIsolation(t)
	for _, fstype := range fsTypes {
		t.Run(fstype, func(t *testing.T) {
			var options []string
			if fstype == "xfs" {
				options = []string{"inode32"} // a careless remount by QueryFS would change this to inode64
			}
			point := newFS(t, fstype, options...)
			had := optionsOf(t, point)
			if fstype == "xfs" && !strings.Contains(had, "inode32") {
				t.Fatalf("the mount options are %s, want inode32 among them", had)
			}
			w := startRole(t, "writer "+point+"/file")
			write := func(text string) {
				if _, err := fmt.Fprintln(w.stdin, text); err != nil {
					t.Fatal(err)
				}
			}
			write("first")
			w.line(t)
			if s := query(t, point); s.Frozen || s.By != nil || s.Type != fstype {
				t.Errorf("before the freeze: got %+v", s)
			}
			g, r := mustFreeze(t, Order{Targets: []Target{FileSystem(point)}, Timeout: time.Minute})
			if r.String() != "file system "+point {
				t.Errorf("the report is %q, want file system %s", r.String(), point)
			}
			write("second")
			testwait.Until(t, "the writer to block", func() bool { return isBlocked(w.pid()) })
			text, err := os.ReadFile(point + "/file")
			if err != nil || string(text) != "first\n" {
				t.Errorf("the file has %q (%v), want only the first line", text, err)
			}
			if _, err := os.Stat(point + "/file"); err != nil {
				t.Error(err)
			}
			if s := query(t, point); !s.Frozen || s.By == nil || s.By.Guard != guardPIDs(t)[0] || s.By.Requester != os.Getpid() {
				t.Errorf("during the freeze: got %+v", s)
			}
			if !frozenFS(t, point) {
				t.Error("the kernel has not frozen the file system")
			}
			testwait.Until(t, "the writer to be blocked still", func() bool { return isBlocked(w.pid()) })
			mustThaw(t, g)
			if line := w.line(t); line != "written" {
				t.Errorf("after the thaw the writer printed %q, want written", line)
			}
			if s := query(t, point); s.Frozen {
				t.Errorf("after the thaw: got %+v", s)
			}
			if now := optionsOf(t, point); now != had {
				t.Errorf("the mount options were %s, and are now %s", had, now)
			}
			w.kill()
			if err := unix.Unmount(point, 0); err != nil {
				t.Error("unmount after the thaw:", err)
			} else {
				mustRun(t, "mount", "-o", "loop", point+".img", point)
			}
		})
	}
}

func TestFSTimeouts(t *testing.T) {
	needIsolation(t)
	point := newFS(t, "ext4")
	for _, c := range []struct {
		env     string
		seconds int
		want    time.Duration
	}{
		{"", 20, 20 * time.Second},
		{"", 0, 60 * time.Second},
		{"300", 0, 300 * time.Second},
		{"-1", 0, -1},
		{"0", 0, 60 * time.Second},
		{"300", -1, -1},
		{"300", -12, -1},
	} {
		t.Setenv(timeoutVariable, c.env)
		began := time.Now()
		frozen, err := FS(t.Context(), point, FSFreeze, c.seconds)
		if err != nil || !frozen {
			t.Fatalf("%+v: got frozen=%v, %v", c, frozen, err)
		}
		s := query(t, point)
		if s.By == nil || s.By.Left > c.want || (c.want < 0) != (s.By.Left < 0) || s.By.Left < c.want-time.Since(began) {
			t.Errorf("%+v: the state is %+v", c, s.By)
		}
		if _, err := FS(t.Context(), point, FSThaw, 0); err != nil {
			t.Error(err)
		}
		if frozenFS(t, point) {
			t.Fatal("still frozen")
		}
		awaitNoLeftovers(t)
	}
	delays := thawDelays{}
	for _, fstype := range fsTypes {
		point := newFS(t, fstype)
		var first, last time.Time // the earliest and the latest time of the thaw
		retryWithLongerTimeout(t, time.Second, func(timeout time.Duration) error {
			first = time.Now().Add(timeout)
			st, err := FreezeFS(t.Context(), point, timeout)
			last = time.Now().Add(st.Left)
			if err == nil && (st.Left > timeout || !st.Since.Before(time.Now())) {
				err = fmt.Errorf("%+v", st)
			}
			return err
		})
		delays.measureFrom(t, "the deadline", "the thaw", last, measureStalls(), func() bool { return !frozenFS(t, point) })
		if time.Now().Before(first) {
			t.Errorf("%s: thawed before the deadline", fstype)
		}
	}
	delays.check(t, "the deadline")
	t.Setenv(timeoutVariable, "soon")
	if _, err := FS(t.Context(), point, FSFreeze, 0); !errors.Is(err, ErrOption) {
		t.Errorf("with the timeout \"soon\": got %v, want %v", err, ErrOption)
	}
}

func TestFSErrors(t *testing.T) {
	needIsolation(t)
	point := newFS(t, "ext4")
	bind := t.TempDir()
	inside := filepath.Join(point, "dir")
	other := t.TempDir() // on the file system of /tmp
	if err := errors.Join(os.Mkdir(inside, 0o755), unix.Mount("/", bind, "", unix.MS_BIND, "")); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = unix.Unmount(bind, 0) })
	for _, c := range []struct {
		mount   string
		flags   FSFlags
		timeout int
		want    error
	}{
		{point, FSThaw, 0, ErrNotFrozen},
		{inside, FSFreeze, 1, ErrNotMounted},
		{inside, FSQuery, 0, ErrNotMounted},
		{inside, FSThaw, 0, ErrNotMounted},
		{point + "/missing", FSFreeze, 1, ErrNotMounted},
		{other, FSFreeze, 1, ErrNotMounted},
		{"/proc", FSFreeze, 1, ErrNotSupported},
		{"/proc", FSQuery, 1, ErrNotSupported},
		{"/", FSFreeze, 1, ErrProtected},
		{bind, FSFreeze, 1, ErrProtected},
		{"/run", FSFreeze, 1, ErrProtected},
		{point, 0, 1, ErrOption},
		{point, FSFreeze | FSThaw, 1, ErrOption},
		{point, 8, 1, ErrOption},
		{point, FSFreeze, maxSeconds + 1, ErrOption},
		{"run", FSFreeze, 1, ErrOrder},
	} {
		frozen, err := FS(t.Context(), c.mount, c.flags, c.timeout)
		if !errors.Is(err, c.want) || frozen {
			t.Errorf("%s, flags %d: got %v, %v; want false, %v", c.mount, c.flags, frozen, err, c.want)
		}
	}
	// A tmpfs that is not protected cannot be frozen either.
	memory := t.TempDir()
	if err := unix.Mount("tmpfs", memory, "tmpfs", 0, ""); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = unix.Unmount(memory, 0) })
	if _, err := FreezeFS(t.Context(), memory, time.Second); !errors.Is(err, ErrNotSupported) {
		t.Errorf("a tmpfs: got %v, want %v", err, ErrNotSupported)
	}
	if _, err := FS(t.Context(), point, FSFreeze, 60); err != nil {
		t.Fatal(err)
	}
	if _, err := FS(t.Context(), point, FSFreeze, 60); !errors.Is(err, ErrAlreadyFrozen) {
		t.Errorf("second freeze: got %v, want %v", err, ErrAlreadyFrozen)
	}
	if frozen, err := FS(t.Context(), point, FSQuery, 0); err != nil || !frozen {
		t.Errorf("query: got %v, %v; want true", frozen, err)
	}
	if err := ThawFS(t.Context(), point); err != nil {
		t.Error(err)
	}
	if s, err := SurveyFS(Order{Targets: []Target{FileSystem(point)}}); err != nil || len(s) != 1 || s[0].Frozen {
		t.Errorf("SurveyFS: got %+v, %v; want one that is not frozen", s, err)
	}
	awaitNoLeftovers(t)
}

// A file system with protected data is refused, even if the order names a bind mount of it.
func TestProtectedFSIsRefused(t *testing.T) {
	needIsolation(t)
	point := newFS(t, "ext4")
	bind := t.TempDir()
	if err := unix.Mount(point, bind, "", unix.MS_BIND, ""); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = unix.Unmount(bind, 0) })
	o := Order{Targets: []Target{FileSystem(bind)}, Timeout: time.Second, Protect: []string{point + "/data/to/come"}}
	if _, err := mustStart(t).Freeze(t.Context(), o); !errors.Is(err, ErrProtected) {
		t.Errorf("protected by the order: got %v, want %v", err, ErrProtected)
	}
	if _, err := SurveyFS(o); !errors.Is(err, ErrProtected) {
		t.Errorf("SurveyFS: got %v, want %v", err, ErrProtected)
	}
	t.Setenv(protectVariable, "/etc:"+point)
	if _, err := FreezeFS(t.Context(), bind, time.Second); !errors.Is(err, ErrProtected) {
		t.Errorf("protected by %s: got %v, want %v", protectVariable, err, ErrProtected)
	}
	t.Setenv(protectVariable, "etc")
	if _, err := FreezeFS(t.Context(), bind, time.Second); !errors.Is(err, ErrOrder) || !strings.Contains(err.Error(), protectVariable) {
		t.Errorf("a relative path in %s: got %v, want %v", protectVariable, err, ErrOrder)
	}
	for _, separator := range []string{",", " ", "; ", "\n"} {
		t.Setenv(protectVariable, "/etc"+separator+point)
		if _, err := FreezeFS(t.Context(), bind, time.Second); !errors.Is(err, ErrOrder) {
			t.Fatalf("the separator %q in %s: got %v, want %v", separator, protectVariable, err, ErrOrder)
		}
	}
	// If the protected data is on a loop device, the file system with the image is refused too.
	t.Setenv(protectVariable, "")
	o.Protect = []string{point + "/lost+found"}
	for _, mkfs := range [][]string{{"mkfs.ext4", "-q", "-F"}, {"mkfs.btrfs", "-q"}} {
		image := filepath.Join(point, mkfs[0])
		if err := errors.Join(os.WriteFile(image, nil, 0o600), os.Truncate(image, 160<<20)); err != nil {
			t.Fatal(err)
		}
		mustRun(t, append(mkfs, image)...)
		mustRun(t, "mount", "-o", "loop", image, point+"/lost+found")
		_, err := mustStart(t).Freeze(t.Context(), o)
		if uerr := unix.Unmount(point+"/lost+found", 0); !errors.Is(err, ErrProtected) || uerr != nil {
			t.Errorf("the file system with the image of %s: got %v, want %v; unmount: %v", mkfs[0], err, ErrProtected, uerr)
		}
	}
	if frozenFS(t, point) {
		t.Error("the refused file system is frozen")
	}
}

// A file system with a directory that the system needs is refused, even if the order names
// another mount point of it.
func TestFSNeededByTheSystemIsRefused(t *testing.T) {
	needIsolation(t)
	for _, dir := range []string{"/usr", "/var", "/tmp"} {
		point := newFS(t, "ext4")
		freeze := func(g *Guard, mount string) error {
			_, err := g.Freeze(t.Context(), Order{Targets: []Target{FileSystem(mount)}, Timeout: time.Second})
			return err
		}
		first, second := mustStart(t), mustStart(t) // start them first: their libraries may be in /usr
		if err := unix.Mount(point, dir, "", unix.MS_BIND, ""); err != nil {
			t.Fatal(err)
		}
		here, elsewhere := freeze(first, dir), freeze(second, point)
		if err := unix.Unmount(dir, 0); err != nil {
			t.Fatal(err)
		}
		for _, err := range []error{here, elsewhere} {
			if !errors.Is(err, ErrProtected) || !strings.Contains(fmt.Sprint(err), dir+" is on it") {
				t.Errorf("%s: got %v, want %v", dir, err, ErrProtected)
			}
		}
	}
	// A file system with a swap file is refused too. The test shows the guard a false list: it
	// mounts one over /proc/swaps.
	point := newFS(t, "ext4")
	list := point + ".swaps"
	text := "Filename\tType\tSize\tUsed\tPriority\n/dev/vda2 partition 1 0 -2\n" + point + "/swap\\040file file 1048572 0 -3\n"
	if err := errors.Join(
		os.WriteFile(list, []byte(text), 0o600),
		os.WriteFile(point+"/swap file", nil, 0o600),
		unix.Mount(list, "/proc/swaps", "", unix.MS_BIND, ""),
	); err != nil {
		t.Fatal(err)
	}
	_, err := FreezeFS(t.Context(), point, time.Second)
	if err := errors.Join(unix.Unmount("/proc/swaps", 0), os.Remove(list)); err != nil {
		t.Fatal(err)
	}
	if !errors.Is(err, ErrProtected) || !strings.Contains(fmt.Sprint(err), "swap file") {
		t.Errorf("with a swap file: got %v, want %v", err, ErrProtected)
	}
	if frozenFS(t, point) {
		t.Error("the refused file system is frozen")
	}
}

func TestFSRequiresRoot(t *testing.T) {
	needIsolation(t)
	point := newFS(t, "ext4")
	for _, flags := range []FSFlags{FSQuery, FSFreeze, FSThaw} {
		cmd := exec.Command("/proc/self/exe")
		cmd.Env = append(os.Environ(), fmt.Sprintf("%s=fs %s %d 5", roleVariable, point, flags))
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 65534, Gid: 65534}}
		out, err := cmd.CombinedOutput()
		if want := "false " + ErrPermission.Error() + "\n"; err != nil || string(out) != want {
			t.Errorf("flags %d: got %q, %v; want %q", flags, out, err, want)
		}
	}
}

// If another program has frozen a file system, QueryFS reports it as frozen, and ThawFS thaws
// it. A guard refuses to freeze it.
func TestFSFrozenByOthersCanBeThawed(t *testing.T) {
	needIsolation(t)
	for _, fstype := range fsTypes {
		point := newFS(t, fstype)
		mustRun(t, "fsfreeze", "-f", point)
		if s := query(t, point); !s.Frozen || s.By != nil {
			t.Errorf("%s: got %+v, want a freeze without a guard", fstype, s)
		}
		if _, err := FreezeFS(t.Context(), point, time.Second); !errors.Is(err, ErrAlreadyFrozen) {
			t.Errorf("%s: FreezeFS returned %v, want %v", fstype, err, ErrAlreadyFrozen)
		}
		if !frozenFS(t, point) {
			t.Errorf("%s: the refused freeze has thawed it", fstype)
		}
		if err := ThawFS(t.Context(), point); err != nil || frozenFS(t, point) {
			t.Errorf("%s: ThawFS returned %v; still frozen: %v", fstype, err, frozenFS(t, point))
		}
		// Now another program thaws what a guard has frozen.
		g, _ := mustFreeze(t, Order{Targets: []Target{FileSystem(point)}, Timeout: time.Minute})
		mustRun(t, "fsfreeze", "-u", point)
		if s := query(t, point); s.Frozen { // whether its guard has noticed yet or not
			t.Errorf("%s, thawed by another program: got %+v", fstype, s)
		}
		if err := g.Thaw(); !errors.Is(err, ErrBroken) || !strings.Contains(err.Error(), point) {
			t.Errorf("%s, thawed by another program: Thaw returned %v, want %v", fstype, err, ErrBroken)
		}
		if s := query(t, point); s.Frozen || s.By != nil {
			t.Errorf("%s, after the thaw: got %+v", fstype, s)
		}
		if _, err := FreezeFS(t.Context(), point, time.Minute); err != nil {
			t.Fatal(err)
		}
		mustRun(t, "fsfreeze", "-u", point)
		if err := ThawFS(t.Context(), point); !errors.Is(err, ErrNotFrozen) {
			t.Errorf("%s: ThawFS after another program's thaw: got %v, want %v", fstype, err, ErrNotFrozen)
		}
	}
	awaitNoLeftovers(t)
}

func TestHeldFSCannotBeUnmounted(t *testing.T) {
	needIsolation(t)
	for _, fstype := range fsTypes {
		point := newFS(t, fstype)
		if _, err := FreezeFS(t.Context(), point, time.Minute); err != nil {
			t.Fatal(err)
		}
		if err := unix.Unmount(point, 0); err != unix.EBUSY {
			t.Errorf("%s: unmount: got %v, want %v", fstype, err, unix.EBUSY)
			if err == nil {
				mustRun(t, "mount", "-o", "loop", point+".img", point)
			}
		}
		if err := ThawFS(t.Context(), point); err != nil {
			t.Error(err)
		}
	}
}

// Several mounts of one file system count as one, and all file systems of an order are frozen
// together or not at all.
func TestFSMountedTwiceIsFrozenOnce(t *testing.T) {
	needIsolation(t)
	first, second := newFS(t, "btrfs"), newFS(t, "ext4")
	bind, sub := t.TempDir(), t.TempDir()
	mustRun(t, "btrfs", "-q", "subvolume", "create", first+"/sub")
	if err := os.Mkdir(second+"/dir", 0o755); err != nil {
		t.Fatal(err)
	}
	source := query(t, first).Source
	if err := errors.Join(
		unix.Mount(source, sub, "btrfs", 0, "subvol=sub"),
		unix.Mount(second+"/dir", bind, "", unix.MS_BIND, ""),
	); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		thawByHand(t, first)
		forceThaw(second)
		_, _ = unix.Unmount(sub, 0), unix.Unmount(bind, 0)
	})
	o := Order{Timeout: time.Minute}
	for _, m := range []string{sub, bind, first, second} {
		o.Targets = append(o.Targets, FileSystem(m))
	}
	s, err := SurveyFS(o)
	if err != nil || len(s) != 2 || s[0].Mount != bind || s[1].Mount != sub {
		t.Errorf("SurveyFS: got %+v, %v; want 2 file systems, the youngest mount first", s, err)
	}
	g, r := mustFreeze(t, o)
	if !slices.Equal(r.FileSystems, []string{bind, sub}) {
		t.Errorf("the report is %+v, want %s and %s", r, bind, sub)
	}
	for _, m := range []string{sub, bind, first, second} {
		if s := query(t, m); !s.Frozen || s.By == nil {
			t.Errorf("%s: got %+v, want a freeze by a guard", m, s)
		}
		if _, err := FreezeFS(t.Context(), m, time.Second); !errors.Is(err, ErrAlreadyFrozen) {
			t.Errorf("%s: got %v, want %v", m, err, ErrAlreadyFrozen)
		}
	}
	if err := ThawFS(t.Context(), first); err != nil { // this thaws all file systems of the order
		t.Error(err)
	}
	<-g.Done()
	if frozenFS(t, first) || frozenFS(t, bind) {
		t.Error("a file system is still frozen")
	}
	// The guard freezes the youngest mount first. Then it finds that the older one is already
	// frozen, and thaws the younger one again.
	mustRun(t, "fsfreeze", "-f", first)
	if r, err := mustStart(t).Freeze(t.Context(), o); !errors.Is(err, ErrAlreadyFrozen) || !slices.Equal(r.FileSystems, []string{bind}) {
		t.Errorf("got %+v, %v; want %v, and a report with only %s", r, err, ErrAlreadyFrozen, bind)
	}
	if frozenFS(t, second) || !frozenFS(t, first) {
		t.Error("the refused freeze has changed which file systems are frozen")
	}
}

// fsKillCount returns how often TestFSKills kills processes.
func fsKillCount(t *testing.T) int {
	t.Helper()
	text := os.Getenv("FREEZER_TEST_FSKILLS")
	if text == "" {
		return 20
	}
	n, err := strconv.Atoi(text)
	if err != nil {
		t.Fatalf("FREEZER_TEST_FSKILLS=%s: %v", text, err)
	}
	return n
}

// If the requester, the guard or both are killed at any moment, nothing stays frozen.
func TestFSKills(t *testing.T) {
	needIsolation(t)
	delays := thawDelays{}
	t.Run("ext4 and xfs", func(t *testing.T) {
		k := newFSKiller(t, delays, "ext4", "xfs")
		for i := range fsKillCount(t) {
			k.round([]func(detached bool){k.killRequester, k.killGuard, k.killBoth}[i%3], i%6 > 2, i%5 == 4 || i%12 == 0)
		}
		k.checkCoverage()
	})
	// A process must not be killed while it thaws a btrfs, see fsHolding.thaw. So killGuard is
	// left out here: after the guard's death the requester thaws, and the test could kill it
	// during that thaw.
	t.Run("btrfs", func(t *testing.T) {
		k := newFSKiller(t, delays, "btrfs", "ext4")
		for i := range fsKillCount(t) / 2 {
			k.round([]func(detached bool){k.killRequester, k.killBoth}[i%2], i%4 > 1, i%5 == 4 || i%8 == 0)
		}
		k.checkCoverage()
	})
	delays.check(t, "a requester killed")
}

type fsKiller struct {
	*testing.T
	delays         thawDelays // how long thaws took after kills, by cause
	onlyGuardThaws bool       // after the last kill, only the guard can thaw the file systems
	points         []string
	writer         *roleProcess // so that a freeze has something to flush
	requester      *roleProcess
	guards         []int
	freezeTime     time.Duration // how long a freeze takes now
	killsByFrozen  [3]int        // how many kills happened with 0, 1 and 2 file systems in the journals
	recovered      int
}

func newFSKiller(t *testing.T, delays thawDelays, fstypes ...string) *fsKiller {
	t.Helper()
	k := &fsKiller{T: t, delays: delays}
	for _, f := range fstypes {
		k.points = append(k.points, newFS(t, f))
	}
	k.writer = startRole(t, "writer "+k.points[0]+"/file")
	k.freezeTime = 40 * time.Millisecond
	return k
}

func (k *fsKiller) anyFrozen() bool {
	return slices.ContainsFunc(k.points, func(p string) bool { return frozenFS(k, p) })
}

// journaled returns how many file systems are in the journals: these are frozen, or about to
// be. It does not ask the kernel, because that question blocks while a freeze is in progress.
func (k *fsKiller) journaled() (n int) {
	for _, r := range must(liveRecords("/run/freezer")) {
		n += len(r.entries)
	}
	return n
}

// round freezes the file systems, and kills the requester, the guard or both. If afterFreeze
// is set, it kills when the file systems are frozen, and otherwise at a random moment.
func (k *fsKiller) round(kill func(detached bool), detached, afterFreeze bool) {
	if _, err := fmt.Fprintln(k.writer.stdin, "more"); err != nil {
		k.Fatal(err)
	}
	k.writer.line(k)
	k.requester = startRole(k, fmt.Sprintf("fsholder 10m %v %s", detached, strings.Join(k.points, " ")))
	k.guards = guardPIDs(k)
	if afterFreeze {
		began := time.Now()
		k.requester.line(k)
		k.freezeTime = time.Since(began)
	} else {
		time.Sleep(time.Duration(rand.Int64N(int64(k.freezeTime)))) // a random moment
	}
	frozen := k.journaled()
	k.killsByFrozen[frozen]++
	k.onlyGuardThaws = false
	kill(detached)
	cause := "others"
	if k.onlyGuardThaws && frozen == len(k.points) {
		cause = "a requester killed"
	}
	k.delays.measure(k, cause, "the thaw", func() bool { return len(guardPIDs(k)) == 0 && k.journaled() == 0 })
	awaitNoLeftovers(k)
	if k.anyFrozen() {
		k.Fatal("a file system is still frozen")
	}
	k.requester.kill()
}

func (k *fsKiller) killRequester(detached bool) {
	k.requester.kill()
	k.onlyGuardThaws = !detached
	if detached { // a detached freeze outlives its requester
		if err := ThawFS(k.Context(), k.points[1]); err != nil && !errors.Is(err, ErrNotFrozen) {
			k.Fatal(err)
		}
	}
}

// killGuard kills the guard, so that the requester has to thaw. If the freeze is detached, it
// also kills the requester, and calls Recover.
func (k *fsKiller) killGuard(detached bool) {
	k.killGuards()
	if detached {
		k.requester.kill()
		if _, err := Recover(""); err != nil {
			k.Fatal(err)
		}
	}
}

func (k *fsKiller) killBoth(bool) {
	for _, pid := range k.guards { // so that no guard can thaw between the two kills
		_ = syscall.Kill(pid, syscall.SIGSTOP)
	}
	k.requester.kill()
	k.killGuards()
	done, err := Recover("")
	if err != nil {
		k.Fatal(err)
	}
	for _, d := range done {
		k.recovered += min(d.FileSystems, 1)
	}
}

func (k *fsKiller) killGuards() {
	for _, pid := range k.guards {
		_ = syscall.Kill(pid, syscall.SIGKILL)
	}
	testwait.Until(k, "the guard's end", func() bool { return len(guardPIDs(k)) == 0 })
}

func (k *fsKiller) checkCoverage() {
	if k.killsByFrozen[2] == 0 || k.recovered == 0 {
		k.Errorf("kills with 0, 1 and 2 file systems in the journals: %v; freezes thawed by Recover: %d. Want at least one kill with 2 file systems, and at least one freeze thawed by Recover", k.killsByFrozen, k.recovered)
	}
	k.Logf("kills with 0, 1 and 2 file systems in the journals: %v; freezes thawed by Recover: %d", k.killsByFrozen, k.recovered)
}

// After its guard has died, a frozen file system can be unmounted. Recover can still thaw it,
// whether it is mounted again or not.
func TestUnmountedFSIsRecovered(t *testing.T) {
	needIsolation(t)
	for _, fstype := range fsTypes {
		for _, state := range []string{"unmounted", "mounted again"} {
			point := newFS(t, fstype)
			r := startRole(t, "fsholder 1m true "+point)
			var guard int
			if _, err := fmt.Sscanf(r.line(t), "frozen %d", &guard); err != nil {
				t.Fatal(err)
			}
			source := query(t, point).Source
			_ = syscall.Kill(guard, syscall.SIGSTOP)
			r.kill()
			_ = syscall.Kill(guard, syscall.SIGKILL)
			testwait.Until(t, "the guard's end", func() bool { return len(guardPIDs(t)) == 0 })
			if s := query(t, point); !s.Frozen || !s.Lost || s.By == nil || s.By.Guard != guard {
				t.Errorf("after the guard's death: got %+v, want a lost freeze by guard %d", s, guard)
			}
			if err := unix.Unmount(point, 0); err != nil {
				t.Fatal(err)
			}
			if state == "mounted again" {
				if err := unix.Mount(source, point, fstype, 0, ""); err != nil {
					t.Fatal(err)
				}
			}
			done, err := Recover("")
			if err != nil || len(done) != 1 || done[0].FileSystems != 1 {
				t.Errorf("%s, %s: Recover returned %+v, %v; want 1 file system", fstype, state, done, err)
			}
			if state == "unmounted" {
				mustRun(t, "mount", "-o", "loop", point+".img", point)
			}
			if frozenFS(t, point) {
				t.Errorf("%s, %s: still frozen", fstype, state)
			}
		}
	}
}

// If the context or the deadline ends during a freeze, nothing stays frozen.
func TestCancelledFSFreezeLeavesNothingFrozen(t *testing.T) {
	needIsolation(t)
	point := newFS(t, "ext4")
	for i := range 10 {
		ctx, cancel := context.WithTimeout(t.Context(), time.Duration(i)*2*time.Millisecond)
		g := mustStart(t)
		_, err := g.Freeze(ctx, Order{Targets: []Target{FileSystem(point)}, Timeout: time.Duration(10-i) * 3 * time.Millisecond})
		cancel()
		if err != nil && !errors.Is(err, context.DeadlineExceeded) && !errors.Is(err, ErrDeadline) {
			t.Error(err)
		}
		_ = g.Thaw()
		if frozenFS(t, point) {
			t.Fatal("still frozen")
		}
	}
}

func TestFSJournalLine(t *testing.T) {
	want := entry{kind: entryFS, inode: 1 << 40, source: `ext4 /dev/"disk" 1`, path: "/a b\n\"c\""}
	line := string(want.append(nil))
	got, err := parseEntry(strings.TrimSuffix(line, "\n"))
	if err != nil || got != want {
		t.Errorf("%q: got %+v, %v; want %+v", line, got, err, want)
	}
	for _, bad := range []string{"fs", "fs 1", "fs x \"a\" \"b\"", "fs 1 \"a\"", "fs 1 a b"} {
		if e, err := parseEntry(bad); !errors.Is(err, errJournal) {
			t.Errorf("%q: got %+v, %v; want %v", bad, e, err, errJournal)
		}
	}
}
