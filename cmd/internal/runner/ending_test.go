package runner

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/lockerd/lockerd/freezer/checkpoint"
)

func TestWaiterGetsOnlyTheStatusOfItsOwnCommand(t *testing.T) {
	dir := t.TempDir()
	wantStatus := func(command string, since uint64, want int) {
		t.Helper()
		s := &series{dir: dir, name: "job", command: command}
		e, err := s.lastEnding()
		if err == nil {
			e, err = s.endingSince(since, e)
		}
		if err != nil || e.Status != want {
			t.Errorf("%s, waiting since fence %d: got %+v, error %v; want status %d", command, since, e, err, want)
		}
	}
	// A released runner names no command.
	if err := os.WriteFile(filepath.Join(dir, "job.done"), []byte(`{"fence":1,"status":9}`), 0o600); err != nil {
		t.Fatal(err)
	}
	wantStatus("a", 0, 9)
	for i, command := range []string{"a", "b", "a", "c", "d"} {
		if err := (&series{dir: dir, name: "job", command: command, fence: uint64(i + 2)}).finish(i + 2); err != nil {
			t.Fatal(err)
		}
	}
	for command, want := range map[string]int{"a": 4, "b": 3, "c": 5, "d": 6, "e": 0} {
		wantStatus(command, 1, want)
	}
	wantStatus("b", 3, 0)
}

func TestShellReadsQuotedWords(t *testing.T) {
	if _, err := exec.LookPath("bash"); err != nil {
		t.Skip(err)
	}
	for _, word := range []string{"", "a b", "it's", "*", "~", "$x`y`", "é", "a\nb\\'", "\x1b[2J1", "caf\xe9"} {
		out, err := exec.Command("bash", "-c", "printf %s "+quote(word)).Output()
		if err != nil || string(out) != word {
			t.Errorf("%s: got %q, error %v; want %q", quote(word), out, err, word)
		}
	}
}

func TestOnlyFilesThatMayChangeCauseAWarning(t *testing.T) {
	var d databases
	for i, step := range []struct {
		file          checkpoint.Fingerprint
		news, warning bool
	}{
		{checkpoint.Fingerprint{Path: "/lock", Written: true}, false, false},
		{checkpoint.Fingerprint{Path: "/input", Size: 1}, false, false},
		{checkpoint.Fingerprint{Path: "/db", Size: 1, Written: true}, true, true},
		{checkpoint.Fingerprint{Path: "/db", Size: 1, Written: true}, false, false},
		{checkpoint.Fingerprint{Path: "/db", Size: 2, Written: true}, false, true},
	} {
		news, warning := d.update([]checkpoint.Fingerprint{step.file})
		if news != "" != step.news || warning != "" != step.warning {
			t.Errorf("checkpoint %d: got %q for the log, and %q for the hold", i, news, warning)
		}
	}
}
