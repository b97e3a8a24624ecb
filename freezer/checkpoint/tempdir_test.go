package checkpoint

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

// newTemp makes a TempDir in parent, as for a checkpoint on another file system.
func newTemp(t *testing.T, parent string) *TempDir {
	t.Helper()
	temp, err := makeTempDir(parent)
	if err != nil {
		t.Fatal(err)
	}
	return temp
}

func TestTemporaryFilesComeBackAsTheyWere(t *testing.T) {
	parent, images := t.TempDir(), t.TempDir()
	temp := newTemp(t, parent)
	const list = `cd */tmp; { find . ! -type l -printf '%p %y %m %n %T@\n' -type f -exec cksum {} \; ; find . -type l -printf '%p %l\n'; } | sort`
	runIn(t, temp.Path(), `mkdir -p a/b; seq 5000 >a/b/rows; ln a/b/rows twin; ln -s /nowhere link; mkfifo fifo; : >"$(printf 'caf\351\nx')"
		echo head >sparse; truncate -s 8M sparse; echo middle >>sparse; truncate -s 16M sparse; chmod 750 twin; chmod 500 a/b a`)
	runIn(t, parent, "("+list+") >before")
	saved, err := temp.save(t.Context(), images)
	if err != nil {
		t.Fatal(err)
	}
	runIn(t, temp.Path(), "echo later >>twin; touch newer")
	_, err = (&Plan{}).restoreTemp(images, saved, nil)
	if !errors.Is(err, syscall.EBUSY) {
		t.Fatalf("beside a running copy: got %v, want a refusal", err)
	}
	runIn(t, temp.Path(), "test -e newer")
	again, err := (&Plan{Sole: true}).restoreTemp(images, saved, nil)
	if err != nil {
		t.Fatal(err)
	}
	temp.Remove() // the earlier copy ends late
	runIn(t, parent, "("+list+") | diff - before; rm before; test $(stat -c %a *) = "+map[bool]string{true: "700", false: "711"}[rootless()])
	again.Remove()
	runIn(t, parent, `test -z "$(ls -A)"`)
}

func TestRootsJobCanUseItsTMPDIRAsAnotherUser(t *testing.T) {
	if rootless() {
		t.Skip("only root can change its user")
	}
	parent, images := t.TempDir(), t.TempDir()
	runIn(t, parent, "chmod 755 . ..")
	temp := newTemp(t, parent)
	defer temp.Remove()
	// Go's child shares our memory when it changes its user, so the kernel makes this process non-dumpable too.
	t.Cleanup(func() { _ = unix.Prctl(unix.PR_SET_DUMPABLE, 1, 0, 0, 0) })
	asNobody := func(script string) error {
		cmd := exec.Command("/bin/sh", "-ec", script)
		cmd.Dir, cmd.Env = "/", append(os.Environ(), "TMPDIR="+temp.Path())
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 65534, Gid: 65534}}
		return cmd.Run()
	}
	if asNobody(`cd "${TMPDIR%/lockersh.tmp-*}"`) != nil {
		t.Skip("no other user can reach the test's directory")
	}
	runIn(t, temp.Path(), "touch roots")
	const step = `cd "$TMPDIR"; file=$(mktemp); rm "$file"; echo row >>rows
		if ls . || ls .. || ls ../.. || touch ../new || rm -f roots; then exit 1; fi`
	err := asNobody(step)
	if err != nil {
		t.Fatal("in a new job:", err)
	}
	saved, err := temp.save(t.Context(), images)
	if err != nil {
		t.Fatal(err)
	}
	again, err := (&Plan{Sole: true}).restoreTemp(images, saved, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer again.Remove()
	err = asNobody(step + `; test "$(xargs <rows)" = "row row"`)
	if err != nil {
		t.Error("in the restored job:", err)
	}
}

func TestWalkStaysInADirectoryThatIsReplacedWithALink(t *testing.T) {
	dir := t.TempDir()
	runIn(t, dir, "mkdir -p tree/sub outside; touch tree/sub/own outside/foreign")
	var seen []string
	err := walkTree(unix.AT_FDCWD, dir+"/tree", "tree", func(place *os.File, _ os.FileInfo) error {
		seen = append(seen, place.Name())
		if place.Name() == "tree/sub" {
			runIn(t, dir, "mv tree/sub moved; ln -s ../outside tree/sub")
		}
		return nil
	})
	if got := strings.Join(seen, " "); err != nil || got != "tree tree/sub tree/sub/own" {
		t.Errorf("got %s and the error %v", got, err)
	}
}

func TestOnlyAbandonedTempDirsAreSwept(t *testing.T) {
	parent := t.TempDir()
	running, killed := newTemp(t, parent), newTemp(t, parent)
	defer running.Remove()
	runIn(t, killed.Path(), "mkdir dir; touch dir/file; chmod 500 dir")
	closeAll(killed.private.handle, killed.private.lock)
	newTemp(t, parent).Remove()
	left, _ := filepath.Glob(parent + "/*/tmp")
	if len(left) != 1 || left[0] != running.content() {
		t.Errorf("got %q, want only %s", left, running.content())
	}
}

func TestJobWithoutTemporaryFilesNeedsNoPlaceForThem(t *testing.T) {
	for files, refused := range []bool{false, true} {
		temp, images := newTemp(t, t.TempDir()), t.TempDir()
		t.Cleanup(temp.Remove)
		if files > 0 {
			runIn(t, temp.Path(), "touch rows")
		}
		saved, err := temp.save(t.Context(), images)
		if err != nil {
			t.Fatal(err)
		}
		saved.Path = "/dev/null/lockersh.tmp-1/tmp"
		_, err = (&Plan{}).restoreTemp(images, saved, nil)
		if (err != nil) != refused {
			t.Errorf("with %d files: got %v, want a refusal: %v", files, err, refused)
		}
	}
}

func TestOnlyASharedTMPDIRIsKept(t *testing.T) {
	dir := t.TempDir()
	if !isLocal(dir) {
		t.Skip("the temporary directory is on no known local file system")
	}
	for _, c := range []struct {
		tmpdir, checkpoints string
		shared              bool
	}{{"/tmp", "/tmp", false}, {dir, dir, true}, {dir, "/proc", false}, {"/proc", dir, true}} {
		if got := isSharedTemp(c.tmpdir, c.checkpoints); got != c.shared {
			t.Errorf("%+v: got %v", c, got)
		}
	}
}

func TestManifestNamesNoOtherDirectoryAsTemporary(t *testing.T) {
	for _, path := range []Path{"", "/home/ann/tmp", "lockersh.tmp-1/tmp", "/tmp/lockersh.tmp-1/..", "/tmp/lockersh.tmp-1/other"} {
		m := &Manifest{Root: 7, Processes: []Process{{PID: 7}}, Temp: &SavedTemp{Path: path}}
		if err := m.check(); !errors.Is(err, ErrDamaged) {
			t.Errorf("%q: got %v, want damage", path, err)
		}
	}
}

func TestJobContinuesInItsTemporaryFiles(t *testing.T) {
	t.Parallel()
	needCRIU(t)
	temp := newTemp(t, t.TempDir())
	cmd := exec.Command("/bin/sh", "-c", `out=$PWD; cd "$TMPDIR"; mkfifo fifo; exec 3>>rows 4<>deleted 5<>fifo; rm deleted; echo 1 >&3; echo a >closed
		tail -f closed >/dev/null 2>&1 & until grep -qs '^inotify wd' /proc/$!/fdinfo/*; do sleep 0.02; done
		echo 1; until [ -e "$out/end" ]; do sleep 0.02; done; echo 2 >&3; cat rows closed >"$out/result"`)
	cmd.Env = append(os.Environ(), "TMPDIR="+temp.Path())
	j := startJob(t, cmd)
	file, report := j.save(t, func(o *Order) { o.Temp, o.Fingerprint = temp, true })
	if m := report.Manifest; m.Format == firstFormat || m.LocalTemp || strings.Contains(m.Advice(), temp.Path()) {
		t.Errorf("got format %d, LocalTemp %v and the advice %q; want a format that older releases refuse, and no warning", m.Format, m.LocalTemp, m.Advice())
	}
	temp.Remove()
	runIn(t, j.dir, "touch end")
	restarted := restart(t, Plan{File: file})
	defer restarted.Temp.Remove()
	_, _ = restarted.Wait()
	runIn(t, j.dir, `test "$(xargs <result)" = "1 2 a"`)
}

func TestProtectedTreeIsRemovedWithoutCapabilities(t *testing.T) {
	dir := t.TempDir()
	runIn(t, dir, `mkdir -p outside tree/read-only/closed; ln -s ../../outside tree/read-only/link
		mkdir "tree/$(printf '\377')"; touch tree/read-only/closed/file "tree/$(printf '\377')/file"
		chmod 0 tree/read-only/closed; chmod 500 outside tree/* tree`)
	testenv.WithoutCapabilities(t, func() {
		err := removeTree(filepath.Join(dir, "tree"))
		if err != nil {
			t.Error(err)
		}
	})
	runIn(t, dir, `test ! -e tree && test "$(stat -c %a outside)" = 500`)
}

func FuzzUnpackTempFiles(f *testing.F) {
	f.Add(`{"name":"a","mode":384,"size":9,"extents":[{"offset":2,"length":3}]} {"name":"b","mode":384,"same_as":"a"}`)
	f.Add(`{"name":"up","mode":134217728,"target":".."} {"name":"up/outside"}`)
	f.Add(`{"name":"../outside","mode":33554432}`)
	f.Fuzz(func(t *testing.T, list string) {
		images := t.TempDir()
		dir := filepath.Join(images, "dir")
		err := errors.Join(os.WriteFile(filepath.Join(images, tempListPart), []byte(list), 0o600),
			os.WriteFile(filepath.Join(images, tempDataPart), []byte("data"), 0o600), os.Mkdir(dir, 0o700))
		if err != nil {
			t.Fatal(err)
		}
		_ = unpackTempFiles(images, dir)
		err = removeTree(dir)
		if left, _ := os.ReadDir(images); err != nil || len(left) != 2 {
			t.Errorf("got %v and the files %v, want only the two parts", err, left)
		}
	})
}
