package runner

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// listFiles returns the files of a directory as "NAME=CONTENTS". It leaves out the contents of
// a file that says how a job has ended.
func listFiles(t *testing.T, dir string) string {
	t.Helper()
	entries, err := os.ReadDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	var all []string
	for _, e := range entries {
		text, err := os.ReadFile(filepath.Join(dir, e.Name()))
		if err != nil {
			t.Fatal(err)
		}
		if strings.HasSuffix(e.Name(), doneSuffix) {
			text = nil
		}
		all = append(all, e.Name()+"="+string(text))
	}
	return strings.Join(all, " ")
}

// Each file contains its original name, so the test sees how takeOver has renamed it.
func TestTakeOverRenamesTheNewestContexts(t *testing.T) {
	for _, tc := range []struct {
		name, before string
		done         uint64 // fence under which the job last ended by itself
		after, ours  string // ours: the contexts to restore, newest first
		refused      bool
	}{
		{name: "no files"},
		{name: "one context", before: "a.5.7.ckpt", after: "a.9.1.ckpt=a.5.7.ckpt", ours: "9.1"},
		{name: "only the two newest are kept", before: "a.5.7.ckpt a.5.10.ckpt a.5.9.ckpt a.4.99.ckpt", after: "a.9.1.ckpt=a.5.9.ckpt a.9.2.ckpt=a.5.10.ckpt", ours: "9.2 9.1"},
		{name: "a late file of an earlier hold", before: "a.7.2.ckpt a.7.1.ckpt a.5.100.ckpt", after: "a.9.1.ckpt=a.7.1.ckpt a.9.2.ckpt=a.7.2.ckpt", ours: "9.2 9.1"},
		{name: "an earlier takeOver was interrupted", before: "a.7.2.ckpt a.5.3.ckpt", after: "a.9.1.ckpt=a.5.3.ckpt a.9.2.ckpt=a.7.2.ckpt", ours: "9.2 9.1"},
		{name: "all contexts are older than the job's end", before: "a.5.7.ckpt a.5.8.ckpt", done: 5},
		{name: "one context is older than the job's end", before: "a.5.7.ckpt a.6.1.ckpt", done: 5, after: "a.9.1.ckpt=a.6.1.ckpt", ours: "9.1"},
		{
			name: "files of other jobs", before: "b.5.7.ckpt a.b.5.7.ckpt a.5.ckpt a.5.7.damaged a.x.1.ckpt .a.5.1.ckpt a.5.1.2.ckpt",
			after: ".a.5.1.ckpt=.a.5.1.ckpt a.5.1.2.ckpt=a.5.1.2.ckpt a.5.7.damaged=a.5.7.damaged a.5.ckpt=a.5.ckpt a.b.5.7.ckpt=a.b.5.7.ckpt a.x.1.ckpt=a.x.1.ckpt b.5.7.ckpt=b.5.7.ckpt",
		},
		{name: "a context of a later hold", before: "a.10.1.ckpt", after: "a.10.1.ckpt=a.10.1.ckpt", refused: true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			dir := t.TempDir()
			for name := range strings.FieldsSeq(tc.before) {
				if err := os.WriteFile(filepath.Join(dir, name), []byte(name), 0o600); err != nil {
					t.Fatal(err)
				}
			}
			s := series{dir: dir, name: "a", fence: 9}
			ours, err := s.takeOver(ending{Fence: tc.done})
			if (err != nil) != tc.refused {
				t.Fatal(err)
			}
			var got []string
			for _, id := range ours {
				got = append(got, strings.TrimSuffix(strings.TrimPrefix(filepath.Base(s.path(id, contextSuffix)), "a."), contextSuffix))
			}
			if strings.Join(got, " ") != tc.ours {
				t.Errorf("got the contexts %q, want %q", got, tc.ours)
			}
			if got := listFiles(t, dir); got != tc.after {
				t.Errorf("got the files %s, want %s", got, tc.after)
			}
			if next := s.next(); !tc.refused && strings.Contains(tc.after, filepath.Base(next)+"=") {
				t.Errorf("next returned %s, which is in use", next)
			}
		})
	}
}

func TestFinishRecordsTheEndAndRemovesContexts(t *testing.T) {
	dir := t.TempDir()
	for _, name := range []string{"a.9.1.ckpt", "a.7.1.damaged", "a.5.3.ckpt", "b.9.1.ckpt"} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(name), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	replaced := series{dir: dir, name: "a", fence: 7}
	if err := replaced.finish(0); err == nil {
		t.Error("finish succeeded though a later hold has contexts, want an error")
	}
	if e, err := replaced.lastEnding(); err != nil || e.Fence != 0 {
		t.Errorf("lastEnding after the failed finish: got %+v, error %v; want none", e, err)
	}
	s := series{dir: dir, name: "a", fence: 9}
	if err := s.finish(3); err != nil {
		t.Fatal(err)
	}
	if e, err := s.lastEnding(); err != nil || e.Fence != 9 || e.Status != 3 {
		t.Errorf("lastEnding: got %+v, error %v; want fence 9 and status 3", e, err)
	}
	if got := listFiles(t, dir); got != "a.done= b.9.1.ckpt=b.9.1.ckpt" {
		t.Errorf("got the files %s, want a.done and the context of job b", got)
	}
	if err := replaced.finish(0); err == nil {
		t.Error("finish succeeded though the job has ended in a later hold, want an error")
	}
	if e, err := s.lastEnding(); err != nil || e.Fence != 9 || e.Status != 3 {
		t.Errorf("lastEnding after an outdated finish: got %+v, error %v; want fence 9 and status 3", e, err)
	}
	for _, damaged := range []string{"", "{", "{}", `{"fence": 9, "status": 256}`, `{"fence": 9, "status": -1}`, strings.Repeat(" ", maxEnding) + "{}"} {
		if err := os.WriteFile(filepath.Join(dir, "a.done"), []byte(damaged), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := s.lastEnding(); err == nil {
			t.Errorf("lastEnding accepted the damaged file %.10q, want an error", damaged)
		}
	}
}

func FuzzEnding(f *testing.F) {
	f.Add([]byte(`{"fence": 9, "status": 3, "host": "h", "time": "2020-01-02T03:04:05Z"}`))
	f.Add([]byte(`{"fence": 18446744073709551615, "status": 0}`))
	f.Add([]byte(`{"fence": 9, "host": "` + strings.Repeat("\x95", maxEnding/2) + `"}`))
	f.Fuzz(func(t *testing.T, text []byte) {
		e, err := parseEnding(text)
		if err != nil {
			if e != (ending{}) {
				t.Errorf("got %+v with error %v, want a zero ending", e, err)
			}
			return
		}
		if e.Fence == 0 || e.Status < 0 || e.Status > maxStatus {
			t.Errorf("got %+v, want a fence above 0 and a status from 0 to %d", e, maxStatus)
		}
		again, err := json.Marshal(e)
		if err != nil {
			return // encoding/json reads some times that it cannot write
		}
		b, err := parseEnding(again)
		if len(again) > maxEnding { // encoding/json writes up to six bytes for one that it has read
			if err == nil {
				t.Errorf("an ending of %d bytes was read, want at most %d", len(again), maxEnding)
			}
			return
		}
		if err != nil || b.Fence != e.Fence || b.Status != e.Status || b.Host != e.Host || !b.Time.Equal(e.Time) {
			t.Errorf("%+v, written and read again, is %+v, error %v", e, b, err)
		}
	})
}

func FuzzContextName(f *testing.F) {
	f.Add("a.5.7.ckpt")
	f.Add("a.18446744073709551615.0.ckpt")
	f.Add("a.05.7.ckpt")
	f.Add("a.b.5.7.ckpt")
	s := &series{dir: "/d", name: "a"}
	f.Fuzz(func(t *testing.T, file string) {
		if id, ok := s.parse(file, contextSuffix); ok && filepath.Base(s.path(id, contextSuffix)) != file {
			t.Errorf("%q: got %+v, but the file of that context is %s", file, id, s.path(id, contextSuffix))
		}
	})
}
