package freezer

import (
	"bytes"
	"errors"
	"reflect"
	"strings"
	"testing"
	"time"
)

// FuzzProc covers the parser of /proc/locks.
func FuzzProc(f *testing.F) {
	f.Add("3: FLOCK  ADVISORY  WRITE 4711 00:19:1403 0 EOF")
	f.Add("1: -> POSIX  ADVISORY  WRITE 0 ff:ff:18446744073709551615 0 EOF")
	f.Fuzz(func(t *testing.T, text string) {
		if l, ok := parseLock(text); ok && l.pid < 0 {
			t.Errorf("%q: got %+v, with a negative pid", text, l)
		}
	})
}

func TestJournalLines(t *testing.T) {
	rec := record{
		Version: journalVersion, ID: "x", Boot: "b", PIDNS: 3, Guard: process{7, 8}, Requester: process{9, 10},
		Targets: []Target{Machine(), Cgroup("/a")}, Since: time.Unix(5, 0).UTC(), Until: 77,
	}
	entries := []entry{
		{kind: entryPID, pid: 12, start: 1 << 63},
		{kind: entryCgroup, inode: 1 << 63, path: "/with \"quotes\"\nand lines"},
	}
	var text bytes.Buffer
	text.Write(must(marshalRecord(&rec)))
	for _, e := range entries {
		text.Write(e.append(nil))
	}
	text.Write(entry{kind: entryUntil, nanos: 99}.append(nil))
	text.WriteString("pid 13 14") // an unfinished line is ignored
	got, err := readRecord(&text)
	if err != nil {
		t.Fatal(err)
	}
	rec.entries, rec.Until = entries, 99
	if !reflect.DeepEqual(got, rec) {
		t.Errorf("got  %+v\nwant %+v", got, rec)
	}
	for _, damaged := range []string{"", "{}\n", "pid 1 2\n", string(must(marshalRecord(&rec))) + "moon 3\npid 1 2\n"} {
		got, err := readRecord(strings.NewReader(damaged))
		if !errors.Is(err, errJournal) {
			t.Errorf("%q: got %v, want %v", damaged, err, errJournal)
		}
		if strings.Contains(damaged, "moon") && len(got.entries) != 1 {
			t.Errorf("%q: got the entries %+v, want the one that can be read", damaged, got.entries)
		}
	}
}

func FuzzReadRecord(f *testing.F) {
	rec := record{Version: journalVersion, ID: "x", Boot: "b", Guard: process{7, 8}, Requester: process{9, 10}, Lease: time.Second}
	f.Add(append(must(marshalRecord(&rec)), "pid 1 2\ncgroup 3 \"/a\"\nuntil 5\n"...))
	f.Fuzz(func(t *testing.T, text []byte) {
		rec, err := readRecord(bytes.NewReader(text))
		if err != nil {
			return
		}
		out := must(marshalRecord(&rec))
		for _, e := range rec.entries {
			out = e.append(out)
		}
		again, err := readRecord(bytes.NewReader(out))
		if err != nil || len(again.entries) != len(rec.entries) {
			t.Errorf("%q: read again: got %d entries, %v; want %d", out, len(again.entries), err, len(rec.entries))
		}
	})
}

func FuzzMessage(f *testing.F) {
	f.Add([]byte(`{"op":"freeze","order":{"targets":[{"kind":"machine"},{"kind":"tree","pids":[3]}],"timeout":5}}`))
	f.Add([]byte(`{"op":"extend","timeout":-1}`))
	f.Add([]byte(`{"op":"prepare","order":{"targets":[{"kind":"machine"}],"timeout":-1,"lease":4000000000}}`))
	f.Add([]byte(`{"op":"renew"}`))
	f.Fuzz(func(t *testing.T, packet []byte) {
		m, err := parseMessage(packet)
		if err == nil && m.Op == opFreeze && (len(m.Order.Targets) == 0 || len(m.Order.Targets) > maxTargets ||
			m.Order.Lease < 0 || m.Order.Lease > maxLease) {
			t.Errorf("an invalid order is accepted: %+v", m.Order)
		}
	})
}

func TestGenerationsPutParentsFirst(t *testing.T) {
	// 5 and 6 are parents of each other. This can happen, since the process table is not read
	// at one instant.
	var fresh []*member
	for pid, parent := range []int32{1: 9, 2: 1, 3: 2, 4: 1, 5: 6, 6: 5} {
		if pid > 0 {
			fresh = append(fresh, &member{pid: int32(pid), parent: parent})
		}
	}
	at := map[int32]int{}
	n := 0
	for depth, level := range generations(fresh) {
		for _, m := range level {
			at[m.pid] = depth
			n++
		}
	}
	if n != 6 || !(at[1] < at[2] && at[2] < at[3] && at[1] < at[4]) {
		t.Errorf("the generations by pid are %v, want all 6 processes, and parents first", at)
	}
}

// FuzzExecutor covers the specs of orders, and the files that list the hooks that have begun.
func FuzzExecutor(f *testing.F) {
	f.Add([]byte(`{"targets":[{"kind":"tree","pids":[1]}],"partial":true,"patience_ms":5}`))
	f.Add([]byte(`{"mounts":["/a","/b"]}`))
	f.Add([]byte("{\"boot\":\"x\",\"order\":7}\n\"/hooks/1\"\n"))
	f.Add([]byte("{\"boot\":\"x\",\"order\":7}\n\"/hooks/1\"\ngroup 17\ngroup 0\n\"/hooks/2\"\ngroup 18\n"))
	x := &Executor{config: ExecutorConfig{Procs: true, FS: true}}
	f.Fuzz(func(t *testing.T, text []byte) {
		for _, action := range []string{ActionFreeze, ActionFSFreeze} {
			o, err := x.parseOrder(action, text)
			if err == nil && o.Validate() != nil || err != nil && !errors.Is(err, ErrOrder) {
				t.Errorf("%s: an invalid order is accepted, or the error is not %v: %+v, %v", action, ErrOrder, o, err)
			}
		}
		if r, err := readHookRun(bytes.NewReader(text)); err == nil && (len(r.begun) > maxHooks || r.group < 0 || r.size > int64(len(text))) {
			t.Errorf("an invalid record of hooks is accepted: %+v", r)
		}
	})
}

func TestRecoveredString(t *testing.T) {
	for want, r := range map[string]Recovered{
		"nothing":                     {},
		"1 process":                   {Processes: 1},
		"2 file systems":              {FileSystems: 2},
		"5 processes, 1 cgroup":       {Processes: 5, Cgroups: 1},
		"2 cgroups, 1 file system":    {Cgroups: 2, FileSystems: 1},
		"3 processes, 3 file systems": {Processes: 3, FileSystems: 3},
	} {
		if got := r.String(); got != want {
			t.Errorf("%+v: got %q, want %q", r, got, want)
		}
	}
}
