package autobackup

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/cluster/backup"
	"github.com/lockerd/lockerd/fsm"
)

func TestScheduleKeepsOnlyItsOwnLatestBackups(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := filepath.Join(t.TempDir(), "new")
		// run runs a node for some time. The simulated clock begins at midnight.
		run := func(node, cluster string, d time.Duration, failure error) (time.Time, error) {
			s := &Schedule{Config: Config{Dir: dir, Every: time.Hour, Keep: 2}, Log: hclog.NewNullLogger()}
			s.Capture = func(context.Context) (backup.Header, *fsm.Snapshot, error) {
				return backup.Header{Node: node, Cluster: strings.Repeat(cluster, 32), Time: time.Now()}, fsm.New().Snapshot(), failure
			}
			ctx, cancel := context.WithTimeout(t.Context(), d)
			defer cancel()
			s.Run(ctx)
			return s.State()
		}
		run("n1", "a", 150*time.Minute, nil)
		for _, name := range []string{".tmp-n1-aaaaaaaa-x", ".tmp-other", "n1-aaaaaaaa-notes.backup"} {
			if err := os.WriteFile(filepath.Join(dir, name), nil, 0o600); err != nil {
				t.Fatal(err)
			}
		}
		for range 5 { // restarts make no further backups
			if last, err := run("n1", "a", time.Minute, nil); err != nil || last.UTC().Format("15:04") != "02:00" {
				t.Errorf("after a restart: got the last backup at %v, %v; want 02:00", last, err)
			}
		}
		run("n1", "b", time.Minute, nil)
		run("../n2", "a", time.Minute, nil)
		if _, err := run("n1", "a", 3*time.Hour, errors.New("no leader")); err == nil {
			t.Error("the failure is not reported")
		}
		entries, _ := os.ReadDir(dir)
		var got []string
		for _, e := range entries {
			got = append(got, e.Name())
		}
		want := []string{
			"..%2Fn2-aaaaaaaa-20000101T023600Z.backup", ".tmp-other", "n1-aaaaaaaa-20000101T010000Z.backup",
			"n1-aaaaaaaa-20000101T020000Z.backup", "n1-aaaaaaaa-notes.backup", "n1-bbbbbbbb-20000101T023500Z.backup",
		}
		if !slices.Equal(got, want) {
			t.Fatalf("got the files %q, want %q", got, want)
		}
		if _, _, err := backup.Load(filepath.Join(dir, want[3])); err != nil {
			t.Error(err)
		}
	})
}

func TestBackupCountsAlthoughAnOldOneCannotBeRemoved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		// Even root cannot remove a directory that is not empty.
		if err := os.MkdirAll(filepath.Join(dir, "n1-aaaaaaaa-19990101T000000Z.backup", "x"), 0o700); err != nil {
			t.Fatal(err)
		}
		s := &Schedule{Config: Config{Dir: dir, Every: 100 * time.Second, Keep: 1}, Log: hclog.NewNullLogger()}
		s.Capture = func(context.Context) (backup.Header, *fsm.Snapshot, error) {
			return backup.Header{Node: "n1", Cluster: strings.Repeat("a", 32), Time: time.Now()}, fsm.New().Snapshot(), nil
		}
		second := time.Now().Add(s.Every)
		ctx, cancel := context.WithDeadline(t.Context(), second.Add(time.Second))
		defer cancel()
		s.Run(ctx)
		if last, err := s.State(); !last.Equal(second) || err == nil || !strings.HasPrefix(err.Error(), "cannot remove old backups") {
			t.Errorf("got the last backup at %v, %v; want %v, and an error about the old backup", last, err, second)
		}
	})
}

func hourly(t *testing.T, now func() time.Time) *Schedule {
	s := &Schedule{Config: Config{Dir: t.TempDir(), Every: time.Hour, Keep: 1}, Log: hclog.NewNullLogger()}
	s.Capture = func(context.Context) (backup.Header, *fsm.Snapshot, error) {
		return backup.Header{Node: "n1", Cluster: strings.Repeat("a", 32), Time: now()}, fsm.New().Snapshot(), nil
	}
	return s
}

func TestBackupFromAClockThatWasAheadProvesNothing(t *testing.T) {
	for _, ahead := range []time.Duration{50 * time.Minute, time.Hour + retryEvery, 24 * time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			s := hourly(t, func() time.Time {
				if time.Now().Equal(began) {
					return began.Add(ahead)
				}
				return time.Now()
			})
			go s.Run(t.Context())
			synctest.Wait()
			if last, err := s.State(); !last.IsZero() || err == nil {
				t.Errorf("%v ahead: got the last backup at %v, %v; want only an error", ahead, last, err)
			}
			time.Sleep(time.Minute)
			for want := began.Add(retryEvery); time.Since(began) < 2*time.Hour; want = want.Add(time.Hour) {
				last, err := s.State()
				files, _ := filepath.Glob(filepath.Join(s.Dir, "*"+want.UTC().Format(timeFormat)+suffix))
				if !last.Equal(want) || err != nil || len(files) != 1 {
					t.Errorf("%v ahead: got the last backup at %v in %q, %v; want %v", ahead, last, files, err, want)
				}
				time.Sleep(time.Hour)
			}
		})
	}
}

func TestStopCancelsABackup(t *testing.T) {
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	s := hourly(t, func() time.Time { stop(); return time.Now() })
	s.Run(ctx)
	files, _ := os.ReadDir(s.Dir)
	if _, err := s.State(); len(files) > 0 || err != nil {
		t.Errorf("got the files %v and the failure %v, want neither", files, err)
	}
}
