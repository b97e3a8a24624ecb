package settle

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/fstest"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/netfs"
	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/internal/rules/fact"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

// A site is a host in virtual time, with the servers "filer" and "other". Its faults are words:
//
//	drop, refuse    what happens to a ping of the filer
//	hang, soft      what happens to a call through a mount
//	hidden          no mount can be opened
//	stalled, lost   a connection has had many timeouts, or one
//	lossy, full     two connections lose packets in turn; the filer reads slowly
//	syn             a ping of another process gets no answer
//	stuck, busy     the kernel has calls for the filer, without a connection or with one
//	old             the kernel does not show these calls
//	other           the other server is gone, with pending writes
//	forbidden       sync(2) fails
//	timeout         the sync of all mounts says that a soft one has given up
type site struct {
	always, during string        // faults
	from, to       time.Duration // of "during", after the kill

	killed time.Time
	mu     sync.Mutex
	synced []string
	pings  int
	told   []Wait
}

var (
	onFiler = fact.NewMount("0:51", "filer:/export")
	onRDMA  = fact.NewMount("0:53", "filer:/fast")
	onSMB   = fact.NewMount("0:54", "//nas/share")
)

func named(mounts ...fact.Mount) fact.Writes {
	return fact.Writes{Kind: fact.WritesNamed, Mounts: mounts}
}

func (s *site) has(fault string) bool {
	faults := s.always
	if now := time.Since(s.killed); s.from <= now && now < s.to {
		faults += " " + s.during
	}
	return slices.Contains(strings.Fields(faults), fault)
}

func (s *site) Open(name string) (fs.File, error) {
	files := fstest.MapFS{}
	put := func(name, text string) { files[name] = &fstest.MapFile{Data: []byte(text)} }
	put("proc/self/net/nfsfs/volumes", `NV SERVER   PORT DEV          FSID                              FSC
v3 c6336465  801 0:52         1:0                               no
v4 c6336464  801 0:51         0:0                               no
v4 c6336464 4e51 0:53         2:0                               no`)
	port, state, queued, timer, timeouts := 700, 1, 200, 1, 0
	step := int(time.Since(s.killed) / pollPause)
	switch {
	case s.has("stalled"):
		timeouts = 7
	case s.has("lost"):
		timeouts = 1
	case s.has("lossy"):
		port, timeouts = port+step/3%2, 2
	case s.has("full"):
		queued, timer = 1<<20-step, 4
	case s.has("syn"):
		port, state, queued, timeouts = 40000, 2, 1, 4
	}
	put("proc/self/net/tcp", fmt.Sprintf("   0: 026433C6:%04X %08X:0801 %02X %08X:00000000 %02X:00000014 %08X     0        0 1 2",
		port, binary.NativeEndian.Uint32([]byte{198, 51, 100, 100}), state, queued, timer, timeouts))
	for i, isStuck := range []bool{s.has("stuck"), s.has("other")} {
		dir, calls, state := fmt.Sprint("sys/kernel/sunrpc/xprt-switches/switch-", i), 0, " CONNECTED   BOUND"
		switch {
		case s.has("old"):
			continue
		case isStuck:
			calls, state = 1, "LOCKED  CONNECTING  BOUND"
		case s.has("busy"):
			calls = 9
		}
		put(dir+"/xprt_switch_info", fmt.Sprintf("num_xprts=1\nqueue_len=%d\n", calls))
		put(dir+"/xprt-0-tcp/dstaddr", fmt.Sprintf("198.51.100.10%d\n", i))
		put(dir+"/xprt-0-tcp/xprt_state", "state="+state)
	}
	return files.Open(name)
}

func (*site) mounts() []procfs.Mount {
	return []procfs.Mount{
		{Dev: unix.Mkdev(0, 51), Source: onFiler.Source, Options: "rw,proto=tcp,mountproto=udp"},
		{Dev: unix.Mkdev(0, 52), Source: "other:/export", Options: "rw,proto=tcp"},
		{Dev: unix.Mkdev(0, 53), Source: onRDMA.Source, Options: "rw,proto=rdma"},
		{Dev: unix.Mkdev(0, 54), Source: onSMB.Source},
	}
}

func (s *site) hangWhile(ctx context.Context, fault string) error {
	for s.has(fault) && ctx.Err() == nil {
		_ = ctxtime.Sleep(ctx, time.Second)
	}
	return ctx.Err()
}

func (s *site) ping(ctx context.Context, address netip.AddrPort) error {
	s.mu.Lock()
	s.pings++
	isFirst := s.pings == 1
	s.mu.Unlock()
	time.Sleep(time.Millisecond)
	switch {
	case address.String() == "198.51.100.101:2049":
		return s.hangWhile(ctx, "other")
	case s.has("refuse"), address.String() != "198.51.100.100:2049":
		return syscall.ECONNREFUSED
	case isFirst && s.has("lossy"):
		return ctxtime.Sleep(ctx, 3*time.Second)
	}
	return s.hangWhile(ctx, "drop")
}

func (s *site) ask(ctx context.Context, _ string) error {
	switch {
	case s.has("hidden"):
		return syscall.EACCES
	case s.has("soft"):
		return netfs.ErrNoAnswer
	}
	return s.hangWhile(ctx, "hang")
}

// sync does not hang with its server, because only a rename is pending.
func (s *site) sync(ctx context.Context, device string) (err error) {
	switch {
	case device == netfs.AllDevices && s.has("forbidden"):
		err = syscall.EPERM
	case device == netfs.AllDevices && s.has("timeout"):
		err = netfs.ErrNoAnswer
	case device == netfs.AllDevices:
		device, err = "all", s.hangWhile(ctx, "other")
	case s.has("hidden"), s.has("soft"):
		err = s.ask(ctx, device)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if err == nil {
		s.synced = append(s.synced, device)
	}
	return err
}

func (s *site) tell(w Wait) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.told = append(s.told, w)
}

func (s *site) start(t *testing.T) *Host {
	s.killed = time.Now()
	h := NewHost(t.Context(), Calls{Sync: s.sync, Ask: s.ask})
	h.kernel = kernel{s, s.mounts, s.ping}
	return h
}

// await returns the time since the kill.
func (s *site) await(t *testing.T, h *Host, writes fact.Writes) time.Duration {
	ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
	defer cancel()
	err := h.Await(ctx, writes, s.tell)
	if err != nil {
		t.Errorf("the wait does not end: %v", err)
	}
	return time.Since(s.killed)
}

func TestWaitLastsAsLongAsCallsMayArrive(t *testing.T) {
	const second, outage = time.Second, 400 * time.Second // longer than any limit
	seen := fact.Writes{Kind: fact.WritesSeen, Mounts: []fact.Mount{onFiler}}
	files, reused := named(onFiler), named(fact.NewMount("0:52", onFiler.Source))
	for name, c := range map[string]struct {
		site        *site
		writes      fact.Writes
		least, most time.Duration // in seconds
		synced      string
	}{
		"healthy":                     {&site{}, files, 1, 2, "0:51"},
		"bind mount":                  {&site{}, named(fact.NewMount("0:51", "filer:/export/a")), 1, 2, "0:51"},
		"hidden mount":                {&site{always: "hidden"}, files, 1, 2, "all"},
		"lossy link":                  {&site{always: "lossy busy hidden"}, files, 1, 2, "all"},
		"slow server":                 {&site{always: "full busy"}, files, 1, 2, "0:51"},
		"last call lost once":         {&site{during: "lost", from: second / 5, to: 3 * second}, files, 3, 4, "0:51"},
		"one connection is cut":       {&site{during: "lost", from: second / 5, to: 30 * second}, files, 140, 155, "0:51"},
		"repair just after a kill":    {&site{during: "stalled", to: second}, files, 120, 125, "0:51"},
		"repair just before a kill":   {&site{during: "stuck", to: 30 * second}, files, 150, 155, "0:51"},
		"partition":                   {&site{always: "hidden", during: "drop stalled", to: outage}, files, 515, 525, "all"},
		"stopped server":              {&site{always: "old", during: "refuse hang", to: outage}, files, 510, 525, "0:51"},
		"stopped server, soft":        {&site{during: "refuse soft", to: outage}, files, 515, 525, "0:51"},
		"stopped server, hidden":      {&site{always: "hidden", during: "refuse stuck", to: outage}, files, 515, 525, "all"},
		"the same on an old kernel":   {&site{always: "hidden old", during: "refuse", to: 200 * second}, files, 320, 325, "all"},
		"firewall":                    {&site{always: "drop syn busy"}, files, 1, 2, "0:51"},
		"firewall, hidden":            {&site{always: "drop syn hidden"}, files, 1, 11, "all"},
		"firewall, hidden, busy":      {&site{always: "drop hidden busy"}, files, 300, 315, "all"},
		"another server is gone":      {&site{always: "other"}, files, 1, 2, "0:51"},
		"automatic pin":               {&site{}, seen, 1, 2, "0:51 all"},
		"the same beside that one":    {&site{always: "other"}, seen, 11, 12, "0:51"},
		"reused device":               {&site{}, reused, 1, 2, "all"},
		"reused device, outage":       {&site{during: "stalled", to: 30 * second}, reused, 145, 155, "all"},
		"no source":                   {&site{}, named(fact.Mount{Device: "0:51"}), 1, 2, "all"},
		"no mounts, dead server":      {&site{always: "stalled"}, named(), 300, 305, "all"},
		"RDMA":                        {&site{}, named(onRDMA), 0, 0, "0:53"},
		"SMB hangs":                   {&site{during: "hang", to: 30 * second}, named(onSMB), 30, 31, "0:54"},
		"SMB gives up":                {&site{during: "soft", to: 30 * second}, named(onSMB), 30, 31, "0:54"},
		"SMB fails for good":          {&site{always: "soft"}, named(onSMB), 300, 301, "all"},
		"no mounts, a soft one fails": {&site{always: "timeout"}, named(), 300, 305, ""},
		"sync is forbidden":           {&site{always: "hidden", during: "forbidden", to: outage}, named(onSMB), 400, 401, "all"},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Bubble(t, func(t *testing.T) {
				took := c.site.await(t, c.site.start(t), c.writes)
				if got := strings.Join(c.site.synced, " "); took < c.least*second || took > c.most*second || got != c.synced {
					t.Errorf("waited %v, and synced %q; want %d to %d s, and %q", took, got, c.least, c.most, c.synced)
				}
			})
		})
	}
}

func TestSyncThatGivesUpInSilenceProvesNothing(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		s := &site{during: "stalled", from: 2 * time.Second, to: time.Minute}
		h := s.start(t)
		h.syncs.call = func(string) error { return ctxtime.Sleep(t.Context(), 10*time.Second) }
		if took := s.await(t, h, named()); took < 3*time.Minute {
			t.Errorf("waited only %v", took)
		}
	})
}

func TestWaitNamesItsServerOnlyIfItTakesLong(t *testing.T) {
	for faults, want := range map[string][]Wait{
		"":             nil,
		"stalled":      {{Server: "filer"}, {Server: "filer", Recovered: true}},
		"hidden other": {{AllMounts: true}},
	} {
		testenv.Bubble(t, func(t *testing.T) {
			s := &site{during: faults, to: time.Minute}
			s.await(t, s.start(t), named(onFiler))
			synctest.Wait()
			if !slices.Equal(s.told, want) {
				t.Errorf("%q: got %+v, want %+v", faults, s.told, want)
			}
		})
	}
}

func TestJobsThatAreKilledTogetherShareTheirPings(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		s := new(site)
		h := s.start(t)
		var jobs sync.WaitGroup
		for range 500 {
			jobs.Go(func() { s.await(t, h, named(onFiler)) })
		}
		jobs.Wait()
		if took := time.Since(s.killed); s.pings > 4 || took > 2*time.Second {
			t.Errorf("got %d pings in %v", s.pings, took)
		}
	})
}

func TestLaterKillKnowsOfAnOutage(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		s := &site{during: "stalled", to: 10 * time.Second}
		h := s.start(t)
		ctx, cancel := context.WithTimeout(t.Context(), 15*time.Second)
		defer cancel()
		err := h.Await(ctx, named(onFiler), s.tell)
		if !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("a wait that was cut short has returned %v", err)
		}
		if took := s.await(t, h, named(onFiler)); took < LongCalm {
			t.Errorf("waited only %v", took)
		}
	})
}

func TestHurriedWaitStillNoticesAnOutage(t *testing.T) {
	for faults, want := range map[string]time.Duration{"": 0, "stalled": LongCalm} {
		testenv.Bubble(t, func(t *testing.T) {
			s := &site{during: faults, to: time.Second}
			h := s.start(t)
			h.Hurried = true
			if took := s.await(t, h, named(onFiler)); took.Truncate(time.Second) != want {
				t.Errorf("%q: waited %v, want %v", faults, took, want)
			}
		})
	}
}

func TestManyWaitsDoNotFloodAServerThatRecovers(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		s := &site{during: "stalled", to: 10 * time.Second}
		h := s.start(t)
		var jobs sync.WaitGroup
		for range 50 {
			jobs.Go(func() { s.await(t, h, named(onFiler)) })
			time.Sleep(70 * time.Millisecond)
		}
		jobs.Wait()
		if s.pings > int(2*LongCalm/lookPause) {
			t.Errorf("got %d pings", s.pings)
		}
	})
}
