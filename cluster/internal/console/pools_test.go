package console_test

import (
	"encoding/json"
	"fmt"
	"reflect"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/access"
	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/conn/keys"
)

const pools = "/console/pools"

func take(owner string, n uint32, locks ...string) schema.Acquire {
	return schema.Acquire{Owner: owner, Locks: locks, Choice: schema.All, Block: true, Extras: schema.Extras{Terms: &schema.Terms{Take: n}}}
}

func TestPoolShowsSlotsQueueAndUsage(t *testing.T) {
	s := serve(t)
	s.check(pools, "", "No pool")
	s.Apply(schema.SetSlots{Lock: "gpu", Count: 3})
	s.Apply(schema.SetSlots{Lock: "idle", Count: schema.MaxSlots})
	s.run(schema.Acquire{Owner: "ci", Locks: []string{"jobs"}, Mode: schema.Slots, Slots: 2}, 0, 0)
	first := s.Apply(take("alice", 1, "gpu"))
	ticket := s.Reserve("bob", "gpu", 1, "<demo>", 2*time.Hour)
	s.Apply(schema.Acquire{Owner: "guest", Locks: []string{"gpu"}, Extras: schema.Extras{Terms: &schema.Terms{Ticket: ticket}}})
	s.Apply(take("carol", 3, "gpu"))
	s.Take("eve", "farm1", 1, "gpu")
	s.await(pools, "", "2 of 2 free") // only the history knows this pool, and a slow read of it is cached
	s.await(pools, "", "<b>2</b> holds")
	s.await(pools, "", "2 still waiting")
	s.check(pools, "", "longest wait", "!had to wait", "!median wait")
	s.check(pools, "", "1 of 3 free", "slot 0", "alice", "no time limit", "slot 1", "reserved", "bob", "&lt;demo&gt;", "until", "in 2 h 0 min",
		"slot 2", ">free<", "Queue", "carol", "needs 3 slots", "eve", "needs the whole pool", "idle", "slots 0-16777215", "jobs", "2 of 2 free")
	s.check("/console/lock?name=gpu", "", "bob", "reserved", "in 2 h 0 min", "guest", "uses the reservation of bob", "!exclusive")
	s.check("/metrics", "", `pool_slots{lock="gpu"} 3`, `pool_slots_used{lock="gpu"} 2`, `pool_slots_used{lock="idle"} 0`, `pool_waiters{lock="gpu"} 2`)

	s.Apply(schema.SetSlots{Lock: "gpu", Count: 1})
	s.Apply(schema.Release{Fence: first.Fence})
	s.check(pools+"?pool=gpu", "", "0 of 1 free", "slot 0", "no room", "slot 1", "bob", "!>free<", "!idle")
	s.Take("dan", "farm1", 1, "idle")
	s.check(pools+"?pool=idle", "", "16777216 slots", "dan", "!>free<")
}

func TestPageOfALockNamesTheCapAndTheStoppedSlots(t *testing.T) {
	const page = "/console/lock?name=gpu"
	s := serve(t)
	s.Apply(schema.SetSlots{Lock: "gpu", Count: 4, PerUser: 2})
	s.Apply(take("ann", 2, "gpu"))
	s.check(page, "", "at most 2 per user", "!waits at the cap", "!stopped")
	second := take("ann2", 1, "gpu")
	second.User = "ann"
	s.Apply(second)
	s.check(page, "", "ann waits at the cap of 2", ">at the cap<", "!passed over")
	s.Apply(schema.PauseSlots{PoolSlots: schema.PoolSlots{Lock: "gpu", Slots: []uint32{0, 2, 3}}, By: "root"})
	s.Apply(take("bob", 2, "gpu"))
	s.check(page, "", "slots 0,2-3 stopped", "ann2", ">at the cap<", "bob", "needs 2 slots", "passed over: too few slots are left, because root has stopped slot 0 of gpu; 3 slots are stopped in all")
}

func TestPagesAndMetricsShowTheUseElsewhere(t *testing.T) {
	s := serve(t)
	s.Apply(schema.SetSlots{Lock: "lic", Count: 4})
	s.Apply(schema.NoteElsewhere{Lock: "lic", Slots: 3, For: 3_600_000})
	s.Apply(take("bob", 2, "lic"))
	s.check(pools, "", "1 of 4 free", "3 in use elsewhere", "no room", "!overdue")
	s.check("/console/lock?name=lic", "", "3 in use elsewhere", "passed over: too few slots are left, because 3 slots are in use outside the cluster", "!stopped")
	s.check("/metrics", "", `pool_slots_elsewhere{lock="lic"} 3`, `pool_slots_used{lock="lic"} 0`)
}

func TestPageOfAFairPoolShowsItsUsers(t *testing.T) {
	s := serve(t)
	s.Apply(schema.SetSlots{Lock: "gpu", Count: 2, Fair: true})
	for _, owner := range []string{"h_1_<ann>", "h_2_<ann>", "h_3_bob"} {
		s.Apply(take(owner, 2, "gpu"))
	}
	s.Apply(schema.SetSlots{Lock: "gpu", Count: 2, Fair: true, MaxHold: 60_000})
	s.check(pools, "", "fair shares", "time limit of at most 1m", "Users now", "&lt;ann&gt;", `"Waiting jobs">1<`, "bob", "later jobs can pass it", "<li>", "bob", `<li class="unplaced">`, ">deferred<", "!<ann>")
}

func TestPagesNameTheJobForWhichACapKeepsRoom(t *testing.T) {
	s := serve(t, access.Rule{Prefix: "hr/", List: []string{"role:reader"}})
	s.Apply(schema.SetSlots{Lock: "gpu", Count: 4, PerUser: 2})
	s.Apply(schema.SetSlots{Lock: "hr/x", Count: 4})
	for i, n := range []uint32{1, 2, 1} {
		s.Apply(take(fmt.Sprintf("h_%d_<ann>", i), n, "gpu"))
		s.Apply(take(fmt.Sprintf("h_%d_secret", i), n, "gpu", "hr/x"))
	}
	for _, path := range []string{pools, "/console/lock?name=gpu"} {
		s.check(path, "", "keeps room for &lt;ann&gt;, which needs 2", "first job<", "!<ann>", "!secret")
		s.check(path, s.Token(keys.Reader), "keeps room for secret")
	}
}

func TestLockRulesHidePoolsAndTheirUsers(t *testing.T) {
	s := serve(t, access.Rule{Prefix: "hr/", List: []string{"role:reader"}})
	s.Apply(schema.SetSlots{Lock: "hr/secret", Count: 1})
	s.Apply(schema.SetSlots{Lock: "open", Count: 1})
	s.Apply(take("secret", 1, "open", "hr/secret"))
	for _, path := range []string{pools, pools + "?pool=open", "/v1/usages", "/metrics"} {
		s.check(path, s.Token(keys.Reader), "secret")
		s.check(path, "", "open", "!secret")
	}
	s.check("/v1/slots/users?lock=open", s.Token(keys.Reader), "secret")
	s.check("/v1/slots/users?lock=open", "", "!secret")
	s.check(pools, "", "0 of 1 free", "slot 0", "in use")
}

func TestUsageByPrefixAgreesWithUsageOfEachLock(t *testing.T) {
	s := serve(t)
	s.Backdate(time.Hour)
	s.SkipEntries()
	for _, name := range []string{"a0", "a1", "a2", "a3", "b"} {
		s.Apply(schema.SetSlots{Lock: name, Count: 4})
	}
	for i := range 30 {
		s.run(take(fmt.Sprint("user", i%4), uint32(1+i%3), "b", fmt.Sprint("a", i/10)), time.Minute, uint8(i%2))
		if i == 15 {
			s.SkipEntries()
		}
	}
	s.Apply(take("running", 2, "a1"))
	now := time.Now().UTC()
	period := "&since=" + now.Add(-55*time.Minute).Format(time.RFC3339) + "&until=" + now.Format(time.RFC3339)
	get := func(path string, v any) {
		_, body := s.get(path+period, "")
		nodetest.Must(t, json.Unmarshal([]byte(body), v))
	}
	var list []api.Usage
	get("/v1/usages?prefix=a", &list)
	if len(list) != 4 || list[0].Held == 0 || list[0].Gaps == 0 {
		t.Fatalf("got %+v, want four pools with use and gaps", list)
	}
	for _, got := range list {
		var want api.Usage
		get("/v1/usage?lock="+got.Lock, &want)
		want.BySlot = nil // only the sum of one lock has it
		if !reflect.DeepEqual(got, want) {
			t.Errorf("got  %+v\nwant %+v", got, want)
		}
	}
}

func TestTimelineOfANewClusterIsNeitherGreyNorRed(t *testing.T) {
	s := serve(t)
	for i := range 10 {
		s.run(schema.Acquire{Owner: "ci", Locks: []string{"a"}}, 0, uint8(i/9))
	}
	s.check("/console/lock?name=a", "", `<rect class="ended"`, `<rect class="failed"`, `height="0.20"`, "1 of 10", `!class="unknown"`)
}

func TestIdlePoolIsListedBehindManyOtherNames(t *testing.T) {
	s := serve(t)
	s.run(schema.Acquire{Owner: "ci", Locks: []string{"licence"}, Mode: schema.Slots, Slots: 2}, 0, 0)
	for i := range 10_100 {
		s.run(schema.Acquire{Owner: "ci", Locks: []string{fmt.Sprint("build/", i)}}, 0, 0)
	}
	s.await(pools, "", "2 of 2 free")
}

func TestTimeBeforeTheHistoryIsNoGap(t *testing.T) {
	s := serve(t)
	s.SkipEntries()
	s.run(schema.Acquire{Owner: "ci", Locks: []string{"a"}, Mode: schema.Slots, Slots: 2}, 0, 0)
	s.await(pools, "", "Usage in the last")
	s.check(pools, "", "!gaps")
}

func TestPoolShowsItsFailingAndStoppedSlots(t *testing.T) {
	s := serve(t)
	for i := range 25 {
		s.Apply(schema.SetSlots{Lock: fmt.Sprint("a", i), Count: 1})
	}
	s.Apply(schema.SetSlots{Lock: "gpu", Count: 4})
	s.run(take("ci", 1, "gpu"), 0, 0)
	s.Apply(take("alice", 1, "gpu"))
	for range 3 {
		s.run(take("ci", 1, "gpu"), 0, 1)
	}
	s.Apply(schema.PauseSlots{PoolSlots: schema.PoolSlots{Lock: "gpu", Slots: []uint32{0, 1}}, By: "root", Reason: "<fan>"})
	s.await(pools, "", "3 runs, 3 failed")
	s.check(pools, "", "gpu", "2 of 4 free", "slots 0-1 stopped", "slot 0", "alice", "stopped by root", "1 run, 0 failed",
		"slot 1", ">stopped<", "&lt;fan&gt;", "3 runs, 3 failed", "slot 2", ">free<", "Most failures", "3 of 3", "a0", "!>paused<", "!no room")
	s.check("/", "", "slot 0 of gpu", "slot 1 of gpu")
}
