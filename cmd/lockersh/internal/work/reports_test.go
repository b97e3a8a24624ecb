package work

import (
	"context"
	"path/filepath"
	"testing"

	"github.com/lockerd/lockerd/internal/holding/batch"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/rules/warning"
)

// With a wrong kind, a drain would not know that the job's checkpoints fail.
func TestWarningKeepsItsKindIfTheNoteOfACheckpointFails(t *testing.T) {
	reports, runner, _, err := OpenReports()
	if err != nil {
		t.Fatal(err)
	}
	defer reports.Close()
	_, err = runner.Write(batch.Report{Warning: "disk full", Facts: batch.Facts{Saved: 1, WarningKind: warning.Unsaved}}.Encode())
	if err != nil {
		t.Fatal(err)
	}
	locks, noServer := []string{"a"}, filepath.Join(t.TempDir(), "s")
	l, err := locker.Adopt(locker.Options{Locks: locks, Hosts: []string{noServer}, KeepOnClose: true}, locker.Grant{Locks: locks, Fence: 1})
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	w := Warnings{writes: warningPart{warning.Caveat, "late writes"}}
	passed := reports.passReport(ended, l, &w, batch.Report{})
	if passed.Saved != 0 || w.kind() != locker.WarningUnsaved {
		t.Errorf("got %+v and the kind %q; want another try of the note, and the kind unsaved", passed, w.kind())
	}
}
