package history

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
)

// server is a table with its log and its history. Tests run it in simulated time, on real files.
type server struct {
	*Store
	t      testing.TB
	m      *fsm.Machine
	log    []schema.Entry
	born   time.Time
	room   atomic.Int64
	others []Source
}

func newServer(t testing.TB, change ...func(*Config)) *server {
	s := &server{t: t, m: fsm.New(), born: time.Now()}
	s.room.Store(1 << 40)
	c := Config{Dir: filepath.Join(t.TempDir(), "history"), Age: 2 * time.Hour, Bytes: 1 << 30, Room: s.room.Load, Log: hclog.NewNullLogger()}
	for _, f := range change {
		f(&c)
	}
	s.Store = New(c)
	s.Start()
	t.Cleanup(func() { s.Close() })
	s.do(schema.UseFormat{Format: schema.LatestFormat}, schema.NodeJoin{Name: "n", Nonce: [16]byte{1}})
	return s
}

func simulate(t *testing.T, f func(*testing.T, *server), change ...func(*Config)) {
	synctest.Test(t, func(t *testing.T) { f(t, newServer(t, change...)) })
}

func (s *server) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *server) entry(commands ...schema.Command) schema.Entry {
	e := schema.Entry{Now: schema.Millis(time.Since(s.born).Milliseconds()), Unix: schema.Millis(time.Now().UnixMilli())}
	for _, c := range commands {
		p := schema.Proposal{Command: c}
		if a, ok := c.(schema.Acquire); ok && a.Block {
			p.Ask = schema.Ask{Node: 1, Seq: uint64(len(s.log))}
		}
		e.Proposals = append(e.Proposals, p)
	}
	return e
}

func (s *server) do(commands ...schema.Command) schema.Result { return s.apply(s.entry(commands...)) }

func (s *server) apply(e schema.Entry) schema.Result {
	s.log = append(s.log, e)
	o := s.m.Apply(e)
	s.Apply(s.m, uint64(len(s.log)), time.Time{}, e, o)
	if o.Results[0].Code == schema.Refused {
		s.t.Fatal(o.Results[0].Reason)
	}
	return o.Results[0]
}

// install acts like a snapshot with these further entries.
func (s *server) install(entries []schema.Entry) {
	for _, e := range entries {
		s.m.Apply(e)
	}
	s.log = append(s.log, entries...)
	s.Skip(s.m, uint64(len(s.log)))
}

// restart starts from a snapshot with that many entries, and replays the others.
func (s *server) restart(snapshot int) {
	s.Close()
	s.room.Store(1 << 40)
	log := s.log
	s.Store, s.m, s.log = New(s.cfg), fsm.New(), nil
	if s.Start(); snapshot > 0 {
		s.install(log[:snapshot])
	}
	for _, e := range log[snapshot:] {
		s.apply(e)
	}
}

func take(user string, locks ...string) schema.Acquire {
	return schema.Acquire{Owner: "n1_7_" + user, Locks: locks, Choice: schema.All, Process: schema.Process{Host: "n1.example.com", PID: 7}}
}

func free(user string, locks ...string) schema.Release {
	return schema.Release{Owner: "n1_7_" + user, Locks: locks}
}

// pairs runs jobs with records of about 1 KB, all in one entry.
func (s *server) pairs(n int) {
	var list []schema.Command
	for lock := strings.Repeat("x", 1000); n > 0; n-- {
		list = append(list, take("ann", lock), free("ann", lock))
	}
	s.do(list...)
}

func (s *server) source() Source {
	return Reader{Store: s.Store, Others: s.others, Table: func(f func(*fsm.View)) { f(&s.m.View) }}.Page
}

// read asks for one page after the other, as lockctl does.
func (s *server) read(q Query, between ...func()) (list []Record) {
	for {
		p, err := s.source().Walk(context.Background(), q, func(r *Record) bool { list = append(list, *r); return true }, nil)
		if s.must(err); p.Done {
			return list
		}
		q.Cursor = p.Next
		for _, f := range between {
			f()
		}
	}
}

// fences describes records like "9-5 gap 2-1".
func fences(list []Record) string {
	var b strings.Builder
	follows := func(i int) bool {
		return i > 0 && i < len(list) && list[i].Fence > 0 && list[i-1].Fence == list[i].Fence+1
	}
	for i, r := range list {
		switch {
		case r.Kind == Gap:
			b.WriteString(" gap")
		case r.Fence == 0:
			b.WriteString(" " + r.Command)
		case !follows(i):
			fmt.Fprint(&b, " ", r.Fence)
		case !follows(i + 1):
			fmt.Fprint(&b, "-", r.Fence)
		}
	}
	return strings.TrimSpace(b.String())
}

func (s *server) want(q Query, want string) {
	s.t.Helper()
	for _, q.Limit = range []int{0, 37} {
		if got := fences(s.read(q)); got != want {
			s.t.Fatalf("%+v: got %q, want %q", q, got, want)
		}
	}
}

func (s *server) files() (paths []string, all []byte) {
	synctest.Wait()
	paths, _ = filepath.Glob(s.cfg.Dir + "/*")
	for _, path := range paths {
		b, err := os.ReadFile(path)
		s.must(err)
		all = append(all, b...)
	}
	return paths, all
}

func TestRecordSaysWhoWaitedAndWhoBrokeTheHold(t *testing.T) {
	simulate(t, func(t *testing.T, s *server) {
		s.do(take("ann", "db"))
		a := take("bob", "db")
		a.Block, a.Extras = true, schema.Extras{Record: true, Command: "sh job.sh", Terms: &schema.Terms{Reason: "why"}}
		s.do(a)
		time.Sleep(2 * time.Second)
		s.do(free("ann", "db"))
		time.Sleep(3 * time.Second)
		s.do(schema.Break{Locks: a.Locks, By: "eve@n2"})
		s.Flush()
		s.do(schema.Release{Owner: a.Owner, Locks: a.Locks, Fence: 2, Exit: schema.Exited(143)})
		s.restart(len(s.log))
		now := time.Now().UnixMilli()
		want := api.Record{
			Kind: "hold", Locks: a.Locks, Began: now - 3000, Ended: now, Waited: 2000, Took: 3000, Owner: a.Owner, User: "bob", Host: "n1.example.com", PID: 7,
			Command: "sh", Reason: "why", Fence: 2, Mode: "exclusive", Status: new(143), Failed: true, Verdict: "failed", Cause: "broken", By: "eve@n2",
		}
		if got := s.read(Query{User: []byte("eve")}); len(got) != 1 || !reflect.DeepEqual(got[0].Describe(false), want) {
			t.Errorf("got %+v, want %+v", got, want)
		}
	})
}

func TestQuerySelectsByNameHostUserAndOverlap(t *testing.T) {
	simulate(t, func(_ *testing.T, s *server) {
		s.do(take("ann", "db/a"), take("joann", "x", "db/ab"), take("bob", "caf\xe9"), free("bob", "caf\xe9"))
		time.Sleep(70 * time.Minute)
		s.do(free("joann", "x"), take("bob", "x"), free("bob", "x"), schema.Note{Action: "pause", Lock: "db/", Prefix: true, By: "root@n2"})
		middle := s.born.Add(time.Minute).UnixMilli()
		for range 2 {
			s.want(Query{}, "1 pause 4 2 3")
			s.want(Query{Lock: []byte("db/a")}, "1 pause")
			s.want(Query{Lock: []byte("db/a"), Prefix: true}, "1 pause 2")
			s.want(Query{Lock: []byte("caf\xe9")}, "3")
			s.want(Query{User: []byte("ann")}, "1")
			s.want(Query{Host: []byte("N1"), User: []byte("bob")}, "4-3")
			s.want(Query{Host: []byte("n")}, "")
			s.want(Query{Since: middle, Until: middle + 1}, "1 2")
			s.restart(len(s.log))
		}
	})
}

func TestReplayFillsWhatACrashLostWithoutDuplicates(t *testing.T) {
	simulate(t, func(_ *testing.T, s *server) {
		random, total, snapshot := rand.New(rand.NewPCG(1, 2)), 0, 0
		work := func() { n := 1 + random.IntN(80); s.pairs(n); total += n }
		for round := range 6 {
			if work(); round%2 == 1 {
				snapshot = len(s.log)
			}
			work()
			s.Flush()
			s.room.Store(0) // nothing more is written
			work()
			s.must(os.Rename(s.cfg.Dir, s.cfg.Dir+".kept"))
			s.Flush()
			s.must(os.Rename(s.cfg.Dir+".kept", s.cfg.Dir))
			s.restart(snapshot)
			s.want(Query{}, fmt.Sprint(total, "-1"))
		}
	})
}

func TestOtherServersFillGaps(t *testing.T) {
	simulate(t, func(_ *testing.T, s *server) {
		late, absent := newServer(s.t), newServer(s.t)
		for range 5 {
			s.pairs(50)
		}
		late.install(s.log[1:4])
		late.apply(s.log[4])
		late.apply(s.log[5])
		absent.apply(s.log[1])
		absent.install(s.log[2:3])
		absent.apply(s.log[3])
		late.want(Query{}, "250-151 gap")
		hangs := func(ctx context.Context, _ Query) (Page, error) { <-ctx.Done(); return Page{}, ctx.Err() }
		late.others = []Source{hangs, absent.Scan}
		late.want(Query{}, "250-101 gap 50-1")
		late.want(Query{Since: time.Now().UnixMilli()}, "")
		late.others = append(late.others, s.Scan)
		late.want(Query{}, "250-1")
	})
}

func TestRecoveredClusterContinuesAfterAGap(t *testing.T) {
	simulate(t, func(_ *testing.T, s *server) {
		for range 5 {
			s.pairs(1)
		}
		s.Close()
		s.m.Recover(1, 0)
		s.Store, s.log = New(s.cfg), s.log[:1]
		s.Start()
		s.install(nil)
		s.pairs(1)
		s.Flush()
		s.want(Query{}, "1048577 gap 5-1")
	})
}

func TestHoldThatEndsBetweenPagesIsListedOnce(t *testing.T) {
	simulate(t, func(t *testing.T, s *server) {
		for i := range 9 {
			s.do(take("ann", fmt.Sprint(i)))
		}
		i := 0
		list := s.read(Query{Limit: 2}, func() {
			s.do(free("ann", fmt.Sprint(i), fmt.Sprint(9-i)))
			s.pairs(1)
			i++
		})
		if got := fences(list); got != "9-1" {
			t.Errorf("got %q, want 9-1", got)
		}
	})
}

func TestIdleStoreWritesNothingAndForgetsOldRecords(t *testing.T) {
	simulate(t, func(t *testing.T, s *server) {
		s.pairs(2)
		time.Sleep(time.Minute)
		_, before := s.files()
		s.do(schema.Tick{})
		time.Sleep(time.Hour)
		if _, after := s.files(); len(before) == 0 || !bytes.Equal(before, after) {
			t.Error("the records were not written, or the files have changed without new records")
		}
		s.do(take("bob", "a"), free("bob", "a"))
		time.Sleep(90 * time.Minute)
		for range 2 {
			s.want(Query{}, "3")
			if _, all := s.files(); bytes.Contains(all, []byte("_ann")) {
				t.Error("an old record is still on disk")
			}
			s.restart(0)
			s.Flush()
		}
	})
}

func TestHistoryKeepsItsSizeAndYieldsToTheLog(t *testing.T) {
	const size = 1 << 20
	simulate(t, func(t *testing.T, s *server) {
		s.pairs(1100)
		s.Flush()
		got := fences(s.read(Query{}))
		if _, all := s.files(); len(all) > size || !strings.HasPrefix(got, "1100-") || !strings.HasSuffix(got, " gap") {
			t.Errorf("got %q in %d bytes, want the newest records and a gap", got, len(all))
		}
		s.room.Store(-size)
		s.pairs(100)
		time.Sleep(time.Minute)
		if paths, _ := s.files(); len(paths) > 0 {
			t.Errorf("%q are left on a full disk", paths)
		}
	}, func(c *Config) { c.Bytes = size })
}

func TestFailedWriteIsReportedAndRepeated(t *testing.T) {
	simulate(t, func(t *testing.T, s *server) {
		s.must(os.WriteFile(s.cfg.Dir, nil, 0o600))
		s.pairs(100)
		if s.Flush(); s.Err() == nil {
			t.Error("no error, although the directory is a file")
		}
		s.must(os.Remove(s.cfg.Dir))
		time.Sleep(time.Minute)
		s.must(s.Err())
		s.restart(len(s.log))
		s.want(Query{}, "100-1")
	})
}

func TestHangingDiskCostsOnlyRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := make(chan int64)
		t.Cleanup(func() { close(disk) })
		s := newServer(t, func(c *Config) { c.Room = func() int64 { return <-disk } })
		s.Flush()
		began := time.Now()
		note := schema.Note{Action: "x", Text: strings.Repeat("x", blockBytes)}
		s.Apply(s.m, 2, began, schema.Entry{}, schema.Outcome{Notes: slices.Repeat([]schema.Note{note}, maxQueued+2)})
		if s.Err() == nil || time.Since(began) > 0 {
			t.Errorf("got the error %v after %v, want an overflow at once", s.Err(), time.Since(began))
		}
		s.want(Query{Lock: []byte("a")}, "gap")
	})
}

func TestDamageBecomesAGap(t *testing.T) {
	simulate(t, func(t *testing.T, s *server) {
		s.pairs(400)
		s.restart(len(s.log))
		paths, sound := s.files()
		page := os.Getpagesize()
		cases := [][]byte{nil, sound[:100], sound[:3*page], sound[:len(sound)/2], bytes.Replace(sound, []byte("_ann"), []byte("_eve"), 1)}
		for at := 2 * page; at < len(sound); at += page {
			if int(sound[at]) == at/page && sound[at+1] == 0 { // a page with a header
				noise, cycle := bytes.Clone(sound), bytes.Clone(sound)
				_, _ = rand.NewChaCha8([32]byte{}).Read(noise[at+10 : at+page])
				copy(cycle[at+24:], sound[at:at+8]) // a branch becomes its own child
				cases = append(cases, noise, cycle)
			}
		}
		for i, damaged := range cases {
			s.must(os.WriteFile(paths[0], damaged, 0o600))
			s.restart(len(s.log))
			if got := fences(s.read(Query{User: []byte("ann")})); got != "400-1" && !strings.Contains(got, "gap") {
				t.Errorf("damage %d: got %q, want all records or a gap", i, got)
			}
		}
		s.must(os.WriteFile(paths[0], sound, 0o600))
		s.restart(len(s.log))
		s.want(Query{}, "400-1")
		s.must(os.Truncate(paths[0], int64(3*page))) // while the server runs
		s.pairs(2)
		s.restart(len(s.log))
		s.want(Query{}, "402-401 gap")
	})
}

func TestUsageCountsSlotsWithinThePeriod(t *testing.T) {
	simulate(t, func(t *testing.T, s *server) {
		slots := func(user string, n uint32) schema.Acquire {
			a := take(user, "gpu")
			a.Block, a.Terms = true, &schema.Terms{Take: n}
			return a
		}
		for _, c := range []schema.Command{ // one each second
			schema.SetSlots{Lock: "gpu", Count: 4},
			slots("ann", 3), slots("bob", 1), slots("cy", 2), slots("dan", 4), free("ann", "gpu"),
			free("dan", "gpu"), free("bob", "gpu"), free("cy", "gpu"), slots("bob", 1), slots("eve", 4),
		} {
			s.do(c)
			time.Sleep(time.Second)
		}
		zero := s.born.UnixMilli()
		for period, want := range map[Span]api.Usage{
			{}: {
				Since: zero, Until: zero + 11000, Holds: 4, InUse: 9000, Held: 25000, AtPeak: 3000, Waiting: 1,
				Users: []api.UserUsage{{User: "ann", Holds: 1, Held: 12000}, {User: "bob", Holds: 2, Held: 7000}, {User: "cy", Holds: 1, Held: 6000}},
			},
			{zero + 4000, zero + 6000}: {
				Since: zero + 4000, Until: zero + 6000, Holds: 3, InUse: 2000, Held: 7000, AtPeak: 1000,
				Users: []api.UserUsage{{User: "ann", Holds: 1, Held: 3000}, {User: "bob", Holds: 1, Held: 2000}, {User: "cy", Holds: 1, Held: 2000}},
			},
		} {
			want.Lock, want.Slots, want.Peak, want.Waits, want.GaveUp, want.MedianWait, want.LongestWait = "gpu", 4, 4, 1, 1, 2000, 2000
			want.BySlot = []api.SlotUsage{{Slot: 0, Runs: 2}, {Slot: 1, Runs: 2}, {Slot: 2, Runs: 1}, {Slot: 3, Runs: 1}}
			got, err := s.source().Usage(t.Context(), Query{Lock: []byte("gpu"), Since: period.From, Until: period.To}, all)
			if err != nil || !reflect.DeepEqual(got, want) {
				t.Errorf("got  %+v, %v\nwant %+v", got, err, want)
			}
		}
	})
}

func TestUsageLeavesOutGapsAndGuests(t *testing.T) {
	simulate(t, func(t *testing.T, s *server) {
		for i, user := range []string{"ann", "guest"} {
			a := take(user, "rig")
			a.Terms = &schema.Terms{Ticket: schema.Ticket{Fence: schema.Fence(i), Seal: schema.Seal{1}}}
			s.do(a)
		}
		time.Sleep(3 * time.Second)
		s.install([]schema.Entry{s.entry(schema.Tick{})})
		time.Sleep(time.Second)
		u, err := s.source().Usage(t.Context(), Query{Lock: []byte("rig")}, all)
		if err != nil || u.Holds != 1 || u.Gaps != 1 || u.Missing != 3000 || u.InUse != 1000 {
			t.Errorf("got %+v, %v; want one hold, a gap of 3 s, and 1 s of use", u, err)
		}
	})
}

func all([]string) bool { return true }

func FuzzDecode(f *testing.F) {
	f.Add(appendRecord(nil, origin, &Record{Locks: []string{"a"}, Slots: []uint32{1}, By: "b"}))
	f.Add([]byte(Cursor{Before: origin}.String()))
	f.Fuzz(func(t *testing.T, data []byte) {
		_, _ = decodeHeader(data)
		_, _ = ParseCursor(string(data))
		_ = eachRecord(data, func(e encoded) {
			e.eachLock(func([]byte) {})
			if r, at, err := e.decode(); err == nil {
				if again, _, _ := encoded(appendRecord(nil, at, &r)).decode(); !reflect.DeepEqual(r, again) {
					t.Fatalf("%+v becomes %+v", r, again)
				}
			}
		})
	})
}

// jobs returns the outcome of one job for each of n locks.
func (s *server) jobs(n int) (schema.Entry, schema.Outcome) {
	var list []schema.Command
	for i := range n {
		a := take("alice", fmt.Sprint("build/", i))
		a.Command = "make"
		list = append(list, a, free("alice", a.Locks...))
	}
	e := s.entry(list...)
	return e, s.m.Apply(e)
}

// BenchmarkRecord gives the time for one hold, including the write to disk.
func BenchmarkRecord(b *testing.B) {
	s := newServer(b)
	e, o := s.jobs(100)
	b.ReportAllocs()
	for i := 0; b.Loop(); i++ {
		if i%100 == 0 {
			s.Apply(s.m, uint64(2+i), time.Time{}, e, o)
		}
		if i%50_000 == 0 {
			s.Flush()
		}
	}
}

// BenchmarkMillion reads one lock among a million records. The busy lock has a record in nearly every
// block, so the index does not help.
func BenchmarkMillion(b *testing.B) {
	s := newServer(b)
	s.do(take("ann", "nightly"), free("ann", "nightly"))
	e, o := s.jobs(1000)
	for i := range 1000 {
		if s.Apply(s.m, uint64(3+i), time.Time{}, e, o); i%50 == 49 {
			s.Flush()
		}
	}
	for lock, want := range map[string]int{"nightly": 1, "build/7": 1000} {
		b.Run(fmt.Sprint(want, "records"), func(b *testing.B) {
			for b.Loop() {
				if got := len(s.read(Query{Lock: []byte(lock)})); got != want {
					b.Fatalf("got %d records, want %d", got, want)
				}
			}
		})
	}
}
