package view

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/settings/explain"
)

func TestWhySaysForWhomIdleSlotsAreKept(t *testing.T) {
	take := func(n uint32) schema.Extras { return schema.Extras{Terms: &schema.Terms{Take: n}} }
	gpu := []string{"gpu"}
	for want, waiter := range map[string]schema.Acquire{
		"2 idle slots are kept for bob at place 1, which needs 3":       {Locks: gpu, Extras: take(3)},
		"2 idle slots are kept for bob at place 1, which needs 4":       {Locks: gpu},
		"1 idle slot is kept for bob at place 1, which also needs disk": {Locks: []string{"gpu", "disk"}, Choice: schema.All, Amounts: []schema.Amount{{Take: 1}, {}}},
	} {
		m := fsm.New()
		waiter.Owner, waiter.Block = "bob", true
		for _, c := range []schema.Command{
			schema.UseFormat{Format: schema.LatestFormat},
			schema.SetSlots{Lock: "gpu", Count: 4},
			schema.Acquire{Owner: "ann", Locks: gpu, Extras: take(2)},
			schema.Acquire{Owner: "ann", Locks: []string{"disk"}},
			waiter,
		} {
			m.Apply(schema.Entry{Proposals: []schema.Proposal{{Command: c}}})
		}
		why := LockOf(&m.View, 0, "gpu", "").Why(time.Now(), func(p []schema.Process) []string { return make([]string, len(p)) })
		if lines := explain.Lines(why, func(string) bool { return false }); !slices.Contains(lines, want) {
			t.Errorf("got %q, want %q", lines, want)
		}
		HideDeadlock(why, func([]string) bool { return false })
		if why.Kept[0].Also != nil {
			t.Errorf("a hidden lock is named: %q", why.Kept[0].Also)
		}
	}
}

func TestRoomIsMentionedOnlyIfItHoldsAJobBack(t *testing.T) {
	m := fsm.New()
	apply := func(c schema.Command) api.Why {
		m.Apply(schema.Entry{Proposals: []schema.Proposal{{Command: c}}})
		return LockOf(&m.View, 0, "gpu", "").Why(time.Now(), NoCommands)
	}
	job := func(owner string, take uint32) schema.Acquire {
		return schema.Acquire{Owner: owner, Locks: []string{"gpu"}, Block: true, Extras: schema.Extras{Terms: &schema.Terms{Take: take}}}
	}
	namesRoom := func(lines ...string) bool {
		return strings.Contains(strings.Join(lines, "\n"), "keeps room for h_2_bob")
	}
	apply(schema.UseFormat{Format: schema.LatestFormat})
	apply(schema.SetSlots{Lock: "gpu", Count: 3, PerUser: 2})
	apply(job("h_1_ann", 2))
	why := apply(job("h_2_bob", 2))
	if lines := append(explain.IdleLines(why), explain.IdleReason(why, "h_2_bob")); namesRoom(lines...) {
		t.Errorf("bob has one job, but is told %q", lines)
	}
	if reason := explain.IdleReason(why, "h_3_bob"); !namesRoom(reason) {
		t.Errorf("a second job that has given up is told %q", reason)
	}
	if lines := explain.IdleLines(apply(job("h_3_bob", 1))); !namesRoom(lines...) {
		t.Errorf("bob has two jobs, but is told %q", lines)
	}
}

// Each case asks for the reason of its last job. The pools have four slots.
func TestWaiterBesideAnIdleSlotIsToldTheReason(t *testing.T) {
	job := func(user string, take uint32, others ...string) schema.Acquire {
		a := schema.Acquire{User: user, Locks: append(others, "gpu"), Choice: schema.All, Mode: schema.Slots, Slots: 4, Block: true}
		a.Terms, a.Command = &schema.Terms{Take: take}, "train"
		return a
	}
	filler := job("bob", 1)
	filler.Priority, filler.PreemptAfter, filler.Notice = -1, 1000, 1000
	sweep := slices.Repeat([]schema.Acquire{job("ann", 2)}, 2*maxListed)
	capped, fair := schema.SetSlots{PerUser: 2}, schema.SetSlots{Fair: true}
	for name, c := range map[string]struct {
		pool         schema.SetSlots
		jobs         []schema.Acquire
		word, reason string
	}{
		"a cap":       {capped, []schema.Acquire{job("ann", 1), job("ann", 2)}, "at the cap", "ann waits at the cap of 2"},
		"another cap": {fair, []schema.Acquire{job("ann", 1, "seat"), job("ann", 1, "seat")}, "at the cap of seat", "the cap of another pool holds back a job of ann"},
		"room beyond the list": {
			capped, append(slices.Clone(sweep), job("bob", 1), job("bob", 2), job("bob", 1)),
			"behind its user's first job", "bob has 1 of the 2 slots per user, and the cap keeps room for h_41_bob (train), which needs 2",
		},
		"a large job beyond the list": {
			capped, append(slices.Clone(sweep), job("bob", 1), job("cyd", 2), job("dan", 1)), "", "1 idle slot is kept for h_41_cyd at place 40, which needs 2",
		},
		"behind a large job in line": {fair, []schema.Acquire{job("ann", 2), job("bob", 1), job("ann", 4), job("ann", 1)}, "deferred", "1 idle slot is kept for h_2_ann"},
		"a large deferred job": {
			fair,
			[]schema.Acquire{job("ann", 2), job("bob", 1, "seat"), job("bob", 1, "seat"), job("ann", 2), job("ann", 1)},
			"deferred", "1 idle slot is kept for h_3_ann, which needs 2, unless",
		},
		"a filler": {fair, []schema.Acquire{job("ann", 2), job("ann", 3), filler}, "deferred filler", "2 idle slots are kept for h_1_ann"},
	} {
		t.Run(name, func(t *testing.T) {
			m, owner := fsm.New(), ""
			c.pool.Lock, c.pool.Count = "gpu", 4
			commands := []schema.Command{schema.UseFormat{Format: schema.LatestFormat}, c.pool, schema.SetSlots{Lock: "seat", Count: 4, PerUser: 1}}
			for i, a := range c.jobs {
				a.Owner = fmt.Sprintf("h_%d_%s", i, a.User)
				commands, owner = append(commands, a), a.Owner
			}
			for _, command := range commands {
				m.Apply(schema.Entry{Proposals: []schema.Proposal{{Command: command}}})
			}
			why := LockOf(&m.View, 0, "gpu", owner).Why(time.Now(), NoCommands)
			word, reason := explain.WaitReason(why.Waiters[len(why.Waiters)-1]), explain.IdleReason(why, owner)
			if word != c.word || !strings.HasPrefix(reason, c.reason) {
				t.Errorf("got %q and %q, want %q and %q", word, reason, c.word, c.reason)
			}
			if lines := explain.IdleLines(LockOf(&m.View, 0, "gpu", "").Why(time.Now(), NoCommands)); !slices.Contains(lines, reason) {
				t.Errorf("the waiter is told %q, but others are told %q", reason, lines)
			}
		})
	}
}
