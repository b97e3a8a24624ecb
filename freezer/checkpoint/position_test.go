package checkpoint

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

const counting = `i=0; while sleep 0.05; do echo $((i += 1)); done`

func runIn(t *testing.T, dir, script string) {
	t.Helper()
	cmd := exec.Command("sh", "-ec", script)
	cmd.Dir = dir
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v: %s", script, err, out)
	}
}

func TestOpenFileMustBeTheOneThatTheJobKnew(t *testing.T) {
	for _, c := range []struct {
		before      string
		offset      int64
		after, want string
	}{
		{"echo abc >f", 4, "echo more >>f", ""},
		{"echo abc >f", 4, "cp f g; mv g f", ""},
		{"echo heading >f", 8, "mv f done; (echo heading; echo next) >f", ""},
		{"echo abc >f", 4, "echo more >>f; cd ..; mv dir old; cp -r old dir", ""},
		{"echo abc >f", 2, "echo abX >f", ""},
		{"echo abc >f", 9, "echo more than nine >>f", ""},
		{"echo abc >f", 2, "echo ab >f", "shrunk from 4 to 3"},
		{"echo abc >f", 4, "echo Xbc and more >f", "other contents"},
		{"echo abc >f", 4, "rm f; mkfifo f", "another kind"},
		{"truncate -s 1T f", 1 << 40, "echo more >>f", ""},
		{"truncate -s 1T f", 1 << 40, "truncate -s -1 f; echo >>f", "other contents"},
		{">f", 0, "echo more >>f", ""},
		{">f", 0, "mv f done; echo next >f", ""},
	} {
		top := t.TempDir()
		path := filepath.Join(top, "dir/f")
		runIn(t, top, "mkdir dir; cd dir; "+c.before)
		then, err := positionIn(path, c.offset)
		if err != nil {
			t.Fatal(err)
		}
		runIn(t, filepath.Dir(path), c.after)
		err = (&Plan{}).checkPositions([]Position{then}, nil)
		if (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s, at %d, then %s: got %v, want %q", c.before, c.offset, c.after, err, c.want)
		}
	}
}

func TestRestartNamesEachChangedFileUntilItIsAccepted(t *testing.T) {
	t.Parallel()
	needCRIU(t)
	j := startScript(t, "seq 9 >in; exec 3<in 4>'caf\xe9' 5>>log 6</proc/uptime; read a <&3; read a <&6; echo 10% >&4; echo a >&5; "+counting)
	file, _ := j.save(t, func(o *Order) { o.Fingerprint = true })
	j.kill()
	runIn(t, j.dir, "seq 2 20 >in; echo 20% >'caf\xe9'; >log")
	plan := Plan{File: file}
	for _, name := range []string{"in", "caf\xe9"} {
		_, err := Restart(t.Context(), plan)
		if e, ok := errors.AsType[*ChangedError](err); !ok || e.Path != j.path(name) || !errors.Is(err, syscall.ESTALE) {
			t.Fatalf("got %v, want a refusal that names %q", err, name)
		}
		plan.Accept = append(plan.Accept, j.path(name+".link"))
		err = os.Symlink(name, j.path(name+".link"))
		if err != nil {
			t.Fatal(err)
		}
	}
	restart(t, plan)
	j.awaitProgress(t)
}

func TestOnlyASuccessfulRepetitionCutsOutputBack(t *testing.T) {
	t.Parallel()
	needCRIU(t)
	j := startScript(t, "exec 3>cut 4>>appended 5<>both 6>accepted 7>needed; for fd in 3 4 5 6; do echo old >&$fd; done; trap 'touch noticed' CONT; "+counting)
	file, _ := j.save(t, func(o *Order) { o.Fingerprint = true })
	j.kill()
	runIn(t, j.dir, "echo tail | tee -a cut appended both accepted; mv needed away")
	commits, undone, refusal := 0, 0, errors.New("refused")
	plan := Plan{File: file, Repeats: true, Accept: []string{j.path("accepted")}, Commit: func() (func(), error) {
		commits++
		return func() { undone++ }, refusal
	}}
	_, err := Restart(t.Context(), plan)
	if err == nil || commits != 0 {
		t.Fatalf("without a file: got %v and %d commits, want an error and none", err, commits)
	}
	runIn(t, j.dir, "mv away needed")
	_, err = Restart(t.Context(), plan)
	if !errors.Is(err, refusal) || undone != 1 {
		t.Fatalf("got %v and %d calls of undo, want the commit's error and one", err, undone)
	}
	runIn(t, j.dir, "grep tail cut")
	refusal = nil
	restart(t, plan)
	j.awaitProgress(t)
	runIn(t, j.dir, `echo old | cmp - cut; for f in appended both accepted; do grep tail $f; done; test ! -e noticed`)
}

func TestRestartCommitsWithItsImagesUnderNoexec(t *testing.T) {
	t.Parallel()
	needCRIU(t)
	dir := t.TempDir()
	err := syscall.Mount("tmpfs", dir, "tmpfs", syscall.MS_NOEXEC, "mode=700")
	if err != nil {
		t.Skip("this test needs to mount a file system: ", err)
	}
	t.Cleanup(func() { _ = syscall.Unmount(dir, syscall.MNT_DETACH) })
	j := startScript(t, "exec 3>>log 4>own; echo old >&3; "+counting)
	file, _ := j.save(t, func(o *Order) { o.Fingerprint, o.Log = true, Path(j.path("log")) })
	j.kill()
	runIn(t, j.dir, ">log; cp "+file+" "+dir+"/context")
	plan := Plan{File: dir + "/context", Repeats: true}
	_, err = Restart(t.Context(), plan)
	if !errors.Is(err, syscall.ESTALE) {
		t.Fatalf("with an emptied log: got %v, want a refusal", err)
	}
	runIn(t, j.dir, "(echo old; echo tail) | tee own >log")
	restart(t, plan)
	j.awaitProgress(t)
	runIn(t, j.dir, "grep tail log; test ! -s own")
}
