package fsm

import (
	"fmt"
	"math/rand"
	"slices"
	"testing"

	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

// This file mixes steps, drains, tickets and use elsewhere much more densely than the twin's other commands do.
// The twin must agree, but the checks for starvation and deadlocks use neither its rules nor those of the table.

// farm runs jobs that end only after their steps, as make does.
type farm struct {
	*rand.Rand
	t     *testing.T
	m     *Machine
	twin  *twin
	asked int
	seen  map[string]int
}

var (
	farmHosts  = []string{"h1", "h2"}
	farmSeal   = schema.Seal{1}
	farmPauses = []schema.Unpause{{Scope: schema.ScopeHost, Name: "h1"}, {Scope: schema.ScopeHost, Name: "h2"}, {Scope: schema.ScopePrefix}}
)

func (f *farm) do(c schema.Command) {
	e := schema.Entry{Now: f.m.now + 1, Proposals: []schema.Proposal{{Command: c}}}
	before := f.holds()
	out := f.m.Apply(e)
	f.twin.apply(e)
	mustCheck(f.t, f.m)
	compareTables(f.t, f.m, f.twin)
	_, isReport := c.(schema.NoteElsewhere)
	for _, v := range out.Events {
		if isReport && (v.Kind == schema.EventWithdrawn || v.Kind == schema.EventReleased) {
			f.t.Fatalf("a report has ended %s", v.Owner)
		}
		if v.Kind == schema.EventGranted {
			f.judgeGrant(v.Hold, before)
		}
	}
	for _, v := range out.Events {
		if v.Kind == schema.EventGranted && v.Hold.Details().Ticket.Reserves() {
			f.do(schema.Reserve{Ticket: schema.Ticket{Fence: v.Fence, Seal: farmSeal}})
		}
	}
}

func (f *farm) judgeGrant(h *schema.Hold, before []*schema.Hold) {
	if len(f.m.Pauses().Covering(nil, h.Process.Host)) > 0 {
		f.seen["grant on a drained host"]++
		isItsJob := func(job *schema.Hold) bool { return !job.IsReserved() && job.Process.Host == h.Process.Host }
		if h.Within() == 0 || !slices.ContainsFunc(before, isItsJob) {
			f.t.Fatalf("%s starts on a drained host, and is no step of a job there", h.Owner)
		}
	}
	if h.Under() != 0 && h.Within() != 0 {
		f.seen["step with a ticket"]++
	}
	used, count := f.m.Slots("lic")
	if elsewhere := f.m.Pools().Of("lic").Elsewhere().Slots; elsewhere > 0 && h.Under() == 0 && h.Locks[0] == "lic" {
		f.seen["grant beside use elsewhere"]++
		if used+elsewhere > count {
			f.t.Fatalf("%s gets slots, so %d and %d of %d are in use", h.Owner, used, elsewhere, count)
		}
	}
}

func (f *farm) holds() []*schema.Hold {
	holds := f.m.Snapshot().Holds()
	slices.SortFunc(holds, schema.HoldsByName)
	return holds
}

// pick returns a random hold that meets a condition, or nil.
func (f *farm) pick(isWanted func(*schema.Hold) bool) *schema.Hold {
	holds := slices.DeleteFunc(f.holds(), func(h *schema.Hold) bool { return !isWanted(h) })
	if len(holds) == 0 {
		return nil
	}
	return holds[f.Intn(len(holds))]
}

func isRunning(h *schema.Hold) bool { return !h.IsReserved() }

// request makes a job, a reservation or a step. A job and a step may have the ticket of a reservation.
func (f *farm) request() schema.Acquire {
	f.asked++
	a := schema.Acquire{Owner: fmt.Sprint("job", f.asked), User: fmt.Sprint("user", f.Intn(2)), ID: schema.RequestID{1, byte(f.asked)}, Block: true}
	a.Process = schema.Process{Host: farmHosts[f.Intn(2)], PID: int32(f.asked)}
	a.Locks = [][]string{{"lic"}, {"lic"}, {"lic"}, {"board1"}, {"board1", "board2"}, {a.Owner}}[f.Intn(6)]
	a.Notice = 1000 // without one, the steps of a guest would not use its ticket
	var terms schema.Terms
	if a.Locks[0] == "lic" {
		terms.Take = [...]uint32{0, 1, 1, 1, 1, 2, 2, 3}[f.Intn(8)]
	}
	if job := f.pick(isRunning); job != nil && f.Intn(2) == 0 {
		a.Process.Host = job.Process.Host
		for h := job; h != nil && len(a.Inside) < schema.MaxInside; h = f.m.Hold(h.Within()) {
			a.Inside = slices.Insert(a.Inside, 0, h.AsOuter())
		}
	}
	switch reservation := f.pick((*schema.Hold).IsReserved); {
	case reservation != nil && f.Intn(3) == 0:
		a.Locks, terms = reservation.Locks, schema.Terms{Ticket: schema.Ticket{Fence: reservation.Fence, Seal: farmSeal}}
		if len(reservation.SlotsIn("lic")) > 0 {
			terms.Take = uint32(f.Intn(3))
		}
	case a.Inside == nil && f.Intn(4) == 0:
		terms.Ticket.Seal = farmSeal
	}
	if terms != (schema.Terms{}) {
		a.Terms = &terms
	}
	return a
}

// isDone reports whether nothing runs or waits inside a hold, or under it.
func (f *farm) isDone(h *schema.Hold) bool {
	runs := func(o *schema.Hold) bool { return o.Within() == h.Fence || o.Under() == h.Fence }
	waits := func(w *schema.Wait) bool { return slices.Contains(w.Request.Inside, h.AsOuter()) }
	return !slices.ContainsFunc(f.holds(), runs) && !slices.ContainsFunc(f.m.Snapshot().Waits(), waits)
}

// end ends a hold that meets a condition, and reports whether there was one.
func (f *farm) end(mayEnd func(*schema.Hold) bool) bool {
	switch h := f.pick(mayEnd); {
	case h == nil:
		return false
	case h.IsReserved():
		f.do(schema.Unreserve{Ticket: schema.Ticket{Fence: h.Fence, Seal: farmSeal}, Locks: h.Locks, By: "ann"})
	default:
		f.do(schema.Release{Fence: h.Fence})
	}
	return true
}

func (f *farm) work() {
	switch n, stop := f.Intn(40), farmPauses[f.Intn(len(farmPauses))]; {
	case n < 20:
		f.do(f.request())
	case n < 28:
		f.end(f.isDone)
	case n < 29:
		f.end(isRunning) // it is killed, so its steps outlive it
	case n < 31:
		f.do(schema.Pause{Scope: stop.Scope, Name: stop.Name, By: "root"})
	case n < 35:
		f.do(stop)
	case n < 36:
		f.do(schema.FindDeadlocks{})
	default:
		f.do(schema.NoteElsewhere{Lock: "lic", Slots: [...]uint32{0, 1, 1, 2, 3, 5}[f.Intn(6)], For: 1000})
	}
}

// finish lets all holds end. It cancels a waiter only if nothing else can end, and the table has told it of a deadlock.
func (f *farm) finish() (cancelled bool) {
	for len(f.holds()) > 0 {
		hasEnded := f.end(f.isDone)
		if hasEnded {
			continue
		}
		f.do(schema.FindDeadlocks{})
		cycles := f.m.Deadlocks()
		if len(cycles) == 0 {
			f.t.Fatalf("no job can end, and the table sees no deadlock:\n%s", f.describe())
		}
		f.seen["deadlock"]++
		f.do(schema.Cancel{QueueNumbers: []schema.QueueNumber{waiterOf(cycles[0])}, By: "root"})
		cancelled = true
	}
	return cancelled
}

func (f *farm) describe() (text string) {
	for _, h := range f.holds() {
		text += fmt.Sprintf("%s on %s holds %v %v: fence %d, within %d, under %d\n", h.Owner, h.Process.Host, h.Locks, h.SlotsOf(0), h.Fence, h.Within(), h.Under())
	}
	for _, w := range f.m.Snapshot().Waits() {
		a := &w.Request
		text += fmt.Sprintf("%s of %s on %s waits for %v, take %d: within %d, under %d\n", a.Owner, a.User, a.Process.Host, a.Locks, a.Wants().Take, w.Within, a.Parent())
	}
	return text + fmt.Sprintf("pauses: %+v", f.m.Pauses())
}

func TestFarmNeitherStarvesNorDeadlocksUnseen(t *testing.T) {
	testenv.Sequential(t)
	seen := make(map[string]int)
	for seed := range int64(numberOfLogs(120, 20)) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			f := &farm{Rand: rand.New(rand.NewSource(seed)), t: t, m: New(), twin: newTwin(), seen: seen}
			f.m.format, f.twin.format = schema.LatestFormat, schema.LatestFormat
			f.do(schema.SetSlots{Lock: "lic", Count: 4, Fair: seed%2 == 0, PerUser: [...]uint32{0, 0, 3}[seed%3]})
			for range 20 + f.Intn(40) {
				f.work()
			}

			// The running jobs must finish although the drains go on. A reported deadlock must outlast the use elsewhere.
			f.do(schema.FindDeadlocks{})
			reported := f.m.Deadlocks()
			f.do(schema.NoteElsewhere{Lock: "lic"})
			cancelled := f.finish()
			if len(reported) > 0 && !cancelled {
				t.Fatalf("this deadlock has ended by itself: %s", reported[0].Text)
			}

			for _, stop := range farmPauses {
				f.do(stop)
			}
			f.finish()
			if len(f.m.Snapshot().Waits()) > 0 {
				t.Fatalf("waiters starve in an idle cluster:\n%s", f.describe())
			}
		})
	}
	if len(seen) < 4 {
		t.Errorf("got only %v: some cases have not occurred", seen)
	}
}
