package health

import (
	"errors"
	"net"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/conn/keys"
)

func holdThatIs(s schema.Standing, wanted bool) func(*Facts) {
	h := &schema.Hold{Fence: 7, Locks: []string{"db"}, Process: schema.Process{Host: "n7"}, Detail: &schema.Detail{Stranded: s == schema.StandingStranded}}
	return func(f *Facts) { f.Holds.Findings = []schema.Finding{{Hold: h, Standing: s, Wanted: wanted}} }
}

func healthy() *Facts {
	return &Facts{
		Local: Local{
			Clients: schema.Usage{What: "clients", Used: 79, Max: 100}, Now: time.Unix(20, 0),
			Certificate: keys.Validity{From: time.Unix(10, 0), Due: time.Unix(20, 0), Until: time.Unix(30, 0), Subject: "ca"},
		},
		Disk: Disk{Size: 128 << 20, Free: 80 << 20, MinFree: 64 << 20}, Access: map[string]Access{"": {Policy: "a"}},

		ID: "1", Name: "n1", LongWait: time.Hour, Reports: map[string]Report{"2": {DiskWrite: 99 * time.Millisecond, Ahead: time.Second}},
		Servers: []api.ServerStatus{{Name: "n1", ID: "1", Reachable: true}, {Name: "n2", ID: "2", Reachable: true}},
		Members: []api.Member{{Name: "n1", Version: "1.0.0"}, {Name: "n2", Version: "1.0.0"}},
		Table: Table{Now: 4_000_000, Oldest: &schema.Wait{}, Waited: 3_599_999, Orders: []*schema.Order{
			{Action: "freeze", State: schema.OrderFrozen, Frozen: 3_700_001}, {Action: "checkpoint", State: schema.OrderFrozen},
		}},
	}
}

func TestUnreachableMemberIsNoDuplicate(t *testing.T) {
	for i := range 2 {
		f := healthy()
		f.Members[1].Name, f.Members[i].Unreachable = "n1", true
		if slices.ContainsFunc(f.Problems(), func(p api.Problem) bool { return p.Check == "members" }) {
			t.Errorf("member %d is unreachable: got %+v, want nothing about names", i, f.Problems())
		}
	}
}

func TestEachTroubleIsFoundAndExplained(t *testing.T) {
	if f := healthy(); len(f.Problems()) > 0 || f.Ready() != nil {
		t.Fatalf("just below all limits: got %+v, want no problem", f.Problems())
	}
	noLeader := errors.New("no leader")
	missing := slices.Clone(Checks)
	for _, c := range []struct {
		check, severity, says string
		spoil                 func(*Facts)
	}{
		{"stopped", api.Critical, "disk: EIO", func(f *Facts) { f.Stopped = errors.New("disk: EIO") }},
		{"bootstrap", api.Critical, "found so far: n1, n2 / start lockerd on all servers (--join names n3:1754)", func(f *Facts) {
			f.NoLeader, f.Bootstrap, f.Join, f.Outdated = noLeader, "2 servers found", []string{"n3:1754"}, []string{"x"}
		}},
		{"majority", api.Critical, "missing: n2 / start the missing", func(f *Facts) { f.NoLeader, f.Servers[1].Reachable = noLeader, false }},
		{"majority", api.Critical, "start lockerd on the servers", func(f *Facts) { f.NoLeader, f.Servers = noLeader, nil }},
		{"majority", api.Critical, "wait for the election", func(f *Facts) { f.NoLeader, f.Backup = noLeader, noLeader }},
		{"majority", api.Critical, "a server refuses this node: too old / do what", func(f *Facts) {
			f.NoLeader, f.Refusal, f.Servers[1].Reachable = noLeader, "too old", true
		}},
		{"disk", api.Critical, "with 3 MB free / make room", func(f *Facts) { f.DiskLow, f.DiskFree, f.Reports["1"] = true, 3<<20, Report{DiskLow: true} }},
		{"disk", api.Warning, "server n2 is nearly full", func(f *Facts) { f.Reports["2"] = Report{DiskLow: true} }},
		{"disk", api.Warning, "server n1 (2) is nearly full", func(f *Facts) { f.Servers[1].Name, f.Reports["2"] = "n1", Report{DiskLow: true} }},
		{"disk", api.Warning, "server n1 is nearly full", func(f *Facts) { f.ID, f.Reports["1"] = "an agent on the host of n1", Report{DiskLow: true} }},
		{"server", api.Warning, "n1 (2) is not reachable / start it; if it is lost for good, run lockctl remove 2", func(f *Facts) {
			f.Servers[1].Name, f.Servers[1].Reachable = "n1", false
		}},
		{"disk", api.Warning, "only 79 MB free", func(f *Facts) { f.Disk.Free-- }},
		{"disk", api.Warning, "only 500 MB free", func(f *Facts) { f.Disk.Size, f.Disk.Free = 1<<40, 500<<20 }},
		{"disk", api.Warning, "only 9 free inodes", func(f *Facts) { f.Disk.Inodes, f.Disk.FreeInodes = 100, 9 }},
		{"limit", api.Warning, "the leader reports: full", func(f *Facts) {
			f.AtLeader = []api.Problem{{Check: "limit", Severity: api.Critical, Text: "full"}, {Check: "clock", Severity: api.Warning}}
		}},
		{"snapshot", api.Warning, "EACCES", func(f *Facts) { f.Snapshot = errors.New("EACCES") }},
		{"limit", api.Warning, "80 clients", func(f *Facts) { f.Clients.Used++ }},
		{"limit", api.Critical, "more than 100 are refused", func(f *Facts) { f.Clients.Used = 100 }},
		{"limit", api.Warning, "/ resume", func(f *Facts) { f.Limits = []schema.Usage{{Used: 8, Max: 8, Remedy: "resume"}} }},
		{"certificate", api.Warning, `"ca", which expires`, func(f *Facts) { f.Now = time.Unix(21, 0) }},
		{"certificate", api.Critical, "expired at", func(f *Facts) { f.Now = time.Unix(31, 0) }},
		{"certificate", api.Critical, "not valid before", func(f *Facts) { f.Now = time.Unix(9, 0) }},
		{"certificate", api.Warning, "have expired: n2", func(f *Facts) { f.Members[1].ID, f.Access["2"] = "2", Access{Due: 19} }},
		{"rules", api.Warning, "(n1), (n2)", func(f *Facts) { f.Members[1].ID, f.Access["2"] = "2", Access{Policy: "b"} }},
		{"rules", api.Warning, "no address", func(f *Facts) { f.UnknownHosts = []string{"a"} }},
		{"keys", api.Notice, "(n1), (n2)", func(f *Facts) { f.Members[0].Keys, f.Members[1].Keys = []string{"a"}, []string{"a", "b"} }},
		{"tokens", api.Notice, "ann (0000000000000007)", func(f *Facts) {
			f.TokenFiles = TokenFiles{Valid: []schema.ListToken{{ID: 7, Name: "ann", Key: "a", Expires: 1 << 30}}, Keys: []string{"a", "b"}}
		}},
		{"client-port", api.Critical, ":1751 is not open", func(f *Facts) { f.ClosedPort = &net.TCPAddr{Port: 1751} }},
		{"server", api.Warning, "lockctl remove n2", func(f *Facts) { f.Servers[1].Reachable = false }},
		{"slow-disk", api.Warning, "n2 needs 100ms", func(f *Facts) { f.Reports["2"] = Report{DiskWrite: slowDisk} }},
		{"clock", api.Warning, "n2 is 1m0s behind that of n1", func(f *Facts) { f.Reports["2"] = Report{Ahead: -time.Minute} }},
		{"members", api.Warning, "n2 has come back", func(f *Facts) { f.Members[1].Note = "has come back" }},
		{"members", api.Notice, "same name: n1", func(f *Facts) { f.Members[1].Name = "n1" }},
		{"members", api.Notice, "without a key: n2", func(f *Facts) { f.Members[1].Insecure = true }},
		{"clusters", api.Warning, "a, b, c, d, e and 2 more", func(f *Facts) { f.Foreign = strings.Fields("a b c d e f g") }},
		{"upgrade", api.Notice, "waits for n2 (2.0)", func(f *Facts) { f.Outdated = []string{"n2 (2.0)"} }},
		{"upgrade", api.Notice, "1.0.0 on n1; 1.1.0 on n2", func(f *Facts) { f.Members[1].Version = "1.1.0" }},
		{"upgrade", api.Notice, "1.0.0 on n1; 1.0.0+0123456789ab on n2", func(f *Facts) { f.Members[1].Version = "1.0.0+0123456789ab" }},
		{"refused", api.Warning, "too old: a, b / upgrade", func(f *Facts) { f.Refused = map[string]string{"b": TooOld, "a": TooOld} }},
		{"refused", api.Notice, "comes from 192.0.2.7", func(f *Facts) { f.WrongKey = []string{"192.0.2.7"} }},
		{"stuck", api.Warning, "run lockctl break --now --fence 7 /", holdThatIs(schema.StandingStranded, true)},
		{"stuck", api.Warning, "lockctl restart", holdThatIs(schema.StandingSuspended, true)},
		{"stuck", api.Warning, "its work has ended, and then run lockctl break --now --fence 7 /", holdThatIs(schema.StandingUnconfirmed, true)},
		{"stuck", api.Notice, "was cut short", holdThatIs(schema.StandingCutShort, true)},
		{"stuck", api.Notice, "jobs on n7 are past their failover time", holdThatIs(schema.StandingOverdue, true)},
		{"unwatched", api.Notice, "(unproven holds: 1)", func(f *Facts) { f.Holds.Unproven = 1 }},
		{"stuck", api.Notice, "the next request would wait", holdThatIs(schema.StandingStranded, false)},
		{"server", api.Warning, "replaces it when it has been silent for 1m0s", func(f *Facts) { f.ReplaceAfter, f.Servers[1].Reachable = time.Minute, false }},
		{"server", api.Warning, "enough servers are there", func(f *Facts) {
			f.ReplaceAfter, f.Expect, f.Servers[0].Voter, f.Servers[1].Reachable = time.Minute, 1, true, false
		}},
		{"server", api.Notice, "2 voters, and --replace-after keeps only 1", func(f *Facts) {
			f.ReplaceAfter, f.Expect, f.Servers[0].Voter, f.Servers[1].Voter = time.Minute, 1, true, true
		}},
		{"server", api.Warning, "only 1 of the 3 voters that it was set up for: it can lose 0, not 1 / wait, and stop no server: a new server is there (n2)", func(f *Facts) {
			f.Expect, f.Servers[0].Voter = 3, true
		}},
		{"server", api.Warning, "the leader reports: n3", func(f *Facts) { f.AtLeader = []api.Problem{{Check: "server", Severity: api.Warning, Text: "n3"}} }},
		{"server", api.Warning, "has not sent its findings", func(f *Facts) { f.LeaderSilent = true }},
		{"limit", api.Warning, "at which they will: a1", func(f *Facts) { f.Crowded = []string{"a1"} }},
		{"join", api.Warning, "leads to 0 of the living servers", func(f *Facts) { f.Servers[0].Voter, f.Joined = true, Joined{Known: true, Stale: true} }},
		{"join", api.Notice, "leads to 1 of the living servers, fewer than a majority of the 2 voters", func(f *Facts) {
			f.Servers[0].Voter, f.Servers[1].Voter, f.Joined = true, true, Joined{Known: true, Servers: []string{"1", "1"}}
		}},
		{"history", api.Warning, "EIO", func(f *Facts) { f.History = errors.New("EIO") }},
		{"backup", api.Warning, "no space", func(f *Facts) { f.Backup = errors.New("no space") }},
		{"freeze", api.Warning, "lockctl fsthaw 7", func(f *Facts) {
			*f.Table.Orders[0] = schema.Order{ID: 7, Action: "fsfreeze", State: schema.OrderFrozen}
		}},
		{"deadlock", api.Warning, "deadlock (cycles: 2)", func(f *Facts) { f.Table.Deadlocks = 2 }},
		{"wait", api.Warning, "waited for 1h0m0s / see lockctl locks; give the replicas of a service --standby", func(f *Facts) { f.Table.Waited++ }},
		{"wait", api.Warning, "without moving up in its pool / see lockctl slots", func(f *Facts) { f.Table.Waited, f.Table.Oldest.Request.Mode = 4_000_000, schema.Slots }},
		{"wait", api.Warning, "no holder of the same job", func(f *Facts) { f.Table.Waited, f.Table.Oldest.Request.Standby = 4_000_000, true }},
		{"elsewhere", api.Warning, "the last number still applies (pools: 2) / lockctl slots marks them", func(f *Facts) { f.Table.OverdueReports = 2 }},
		{"settle", api.Notice, "nothing for 42s more", func(f *Facts) { f.Table.Settled = f.Table.Now + 42_000 }},
		{"settle", api.Warning, "gone back in time", func(f *Facts) { f.Table.Settled, f.Table.Reverted = f.Table.Now+42_000, true }},
		{"drain", api.Warning, "gets no locks: w1 / to let it work, run lockctl resume --node w1;", func(f *Facts) { f.Table.InheritedDrains = []string{"w1"} }},
		{"pause", api.Notice, "lockctl pauses", func(f *Facts) { f.Table.Pauses = make(schema.Pauses, 1) }},
		{"silent-host", api.Warning, "lockctl forget 'n 7'", func(f *Facts) { f.Hosts = []api.Host{{Name: "n 7", State: api.HostSilent, Holds: 2}} }},
		{"silent-host", api.Warning, " / its locks come free by themselves", func(f *Facts) { f.Hosts = []api.Host{{State: api.HostSilent, Holds: 2, SelfFreeing: 2}} }},
		{"silent-host", api.Notice, "past their failover time: n7", func(f *Facts) { f.Hosts = []api.Host{{Name: "n7", State: api.HostSilent, Holds: 2, Overdue: 2}} }},
		{"vouched", api.Notice, "jobs on n7 are stopped", holdThatIs(schema.StandingStopped, false)},
		{"vouched", api.Warning, "(holds: 1)", holdThatIs(schema.StandingStopped, true)},
		{"unwatched", api.Notice, "pod1 (unwatched holds: 2)", func(f *Facts) { f.Hosts = []api.Host{{Name: "pod1", Unwatched: 2}} }},
	} {
		f := healthy()
		c.spoil(f)
		got := f.Problems()
		if len(got) != 1 || got[0].Check != c.check || got[0].Severity != c.severity || !strings.Contains(got[0].Text+" / "+got[0].Do, c.says) {
			t.Errorf("got %+v, want only %s, %s, with %q", got, c.check, c.severity, c.says)
		}
		if ready := f.Ready() == nil; ready == (c.severity == api.Critical) {
			t.Errorf("%s, %s: got ready %v", c.check, c.severity, ready)
		}
		missing = slices.DeleteFunc(missing, func(check string) bool { return check == c.check })
	}
	if len(missing) > 0 {
		t.Errorf("the checks %q have no test", missing)
	}
}

func TestWorstProblemComesFirst(t *testing.T) {
	f := healthy()
	f.Members[0].Insecure, f.Table.Waited, f.Backup, f.DiskLow = true, 4_000_000, errors.New("no space"), true
	var got []string
	for _, p := range f.Problems() {
		got = append(got, p.Check)
	}
	if want := []string{"disk", "backup", "wait", "members"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestSlowReportsAreNoClockDifference(t *testing.T) {
	now := time.UnixMilli(1_800_000_000_000)
	for _, ahead := range []time.Duration{0, time.Minute, -time.Minute} {
		var h Heard
		sent := Report{DiskLow: true, DiskWrite: 7 * time.Millisecond}
		for i, delay := range []time.Duration{4 * time.Second, 0, 3 * time.Second} {
			h.Note(sent.Append(nil, now.Add(ahead)), now.Add(delay))
			if i == 0 && h.Report().Ahead != 0 {
				t.Error("one slow report counts as a difference of the clocks")
			}
		}
		h.Note(nil, now)
		if sent.Ahead = ahead; h.Report() != sent {
			t.Errorf("got %+v, want %+v", h.Report(), sent)
		}
		for range clockSamples { // the clock was set
			h.Note(sent.Append(nil, now), now)
		}
		if got := h.Report().Ahead; got != 0 {
			t.Errorf("after the clock was set, it is %v ahead", got)
		}
	}
}

func TestMeanForgetsAfterTwoMinutes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var m Mean
		m.Since(time.Now().Add(-3 * time.Second))
		time.Sleep(90 * time.Second)
		m.Since(time.Now().Add(-time.Second))
		for _, want := range []time.Duration{2 * time.Second, time.Second, 0} {
			if got := m.Value(); got != want {
				t.Errorf("got %v, want %v", got, want)
			}
			time.Sleep(time.Minute)
		}
	})
}

func TestOnlyAHostThatHadANodeIsAdvisedToStartIt(t *testing.T) {
	f := healthy()
	f.Holds.Backdrop.Hosts = schema.Hosts{
		{Origin: schema.Origin{Host: "pod"}},
		{Origin: schema.Origin{Host: "w1"}, Node: true},
		{Origin: schema.Origin{Host: "w2"}, Node: true, Alias: "w2.example"},
	}
	for name, hadNode := range map[string]bool{"pod": false, "w1": true, "w2.example": true} {
		f.Hosts = []api.Host{{Name: name, State: api.HostSilent, Holds: 1}}
		advice := f.Problems()[0].Do
		if strings.Contains(advice, "start its node") != hadNode || !strings.Contains(advice, "lockctl forget "+name) {
			t.Errorf("%s: got %q", name, advice)
		}
	}
}
