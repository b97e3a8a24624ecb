package simulation

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/internal/holding/herd"
	"github.com/lockerd/lockerd/internal/holding/herd/herdtest"
	"github.com/lockerd/lockerd/internal/holding/holder"
)

// A nearCase has a scene that an excuse covers. Each of the changes then misses one of its conditions.
type nearCase struct {
	words   string // the beginning of the excuse's words
	options string
	covered change
	misses  []change
}

type change func(*scene)

func near(words, options string, covered change, misses ...change) nearCase {
	return nearCase{words, options, covered, misses}
}

var nearCases = []nearCase{
	// Overlaps.
	near("After a break, a time limit", "hold", all(survives, ends(fsm.CauseLimit, 10), releases, killed(5)),
		killed(1), func(s *scene) { s.command().Barred = false },
		func(s *scene) { s.h.granted, s.grant.Since = ago(11), s.host.kernel.uptime() }), // the limit is its parent's
	near("The job calls sudo", "failover", all(survives, failsOver, hindered(60, 0)), hindered(9, 0), pinned),
	near("Docker's engine hangs", "failover,docker", all(failsOver, engineHangs, hindered(10, 0)),
		func(s *scene) { s.plan.dice = 0 }, func(s *scene) { s.host.engineHung = ago(30) }),
	near("lockersh cannot run at the deadline", "failover", all(failsOver, shepherdStands),
		func(s *scene) { s.shepherd.stopped = nil }, pinned),
	near("works on after the end of its", "program", all(ends(fsm.CauseBroken, 20), hindered(20, 5)), hindered(20, 19.8), ends(fsm.CauseBroken, 10)),
	near("The program's own release", "program,lease", all(ends(fsm.CauseLease, 0), wrapperDies), func(s *scene) { s.wrapper.dead = false }),
	near("A job that is pinned or has no failover", "lease", all(ends(fsm.CauseBroken, 11), hindered(11, 0)),
		ends(fsm.CauseLease, 11), hindered(11, 10.8), func(s *scene) { s.h.renewed = ago(10) }, func(s *scene) { s.h.broken = false }),
	near("of a program with a client library", "program", wrapperDies, onDesk),
	near("A program without a node closes", "program", all(onDesk, reportedDead, closesTies, hindered(14, 0)), hindered(5, 0), onAgent),
	near("If it is only cut off", "failover", all(forgotten, pinned), func(s *scene) { s.h.Pin.Pinned = false }),
	near("That call ends with the outer job", "reentrant", all(hasParent, func(s *scene) { s.parent.overlapped = true }),
		func(s *scene) { s.parent.ended = true }),
	near("are both gone", "", all(bothDie, reportedDead), onDesk, func(s *scene) { s.reaperKilled = false }),
	near("the other one does not reach", "", all(ends(fsm.CauseProcessGone, 2), reportedDead, orphaned, hindered(3, 0)), hindered(30, 29)),
	near("A clone of the host starts", "", all(reportedDead, cloned), func(s *scene) { s.host.hindered = during(60, 59) }),

	// Late writes.
	near("The job or its site has", "failover,accept-late-writes", failsOver, releases),
	near("lockersh has not seen its file", "failover,writes", all(failsOver, opened(11), hindered(10, 0)), opened(20)),
	near("pins the hold of a whole lock", "failover,writes", all(failsOver, onDesk), onAgent),
	near("The hold is broken or reaches", "files", ends(fsm.CauseBroken, 20), releases, ends(fsm.CauseBroken, 10)),
	near("and writes that are already under way", "", func(s *scene) { s.overlapped = true }, func(s *scene) { s.overlapped = false }),

	// Losses.
	near("The holder is silent", "failover", all(failsOver, hasRival(""), hindered(7.5, 0)), hindered(1.5, 0),
		func(s *scene) { s.h.confirmed = ago(9) }, func(s *scene) { s.task.silent = timeline{} }),
	near("The lease or the", "lease", all(ends(fsm.CauseLease, 0), hindered(7, 0)), hindered(2, 0)),
	near("A user [breaks", "", ends(fsm.CauseBroken, 0), func(s *scene) { s.h.broken = false }),
	near("[newer job replaces]", "replace", all(ends(fsm.CauseReplaced, 0), hasRival("replace")), rivalIsOlder),
	near("The job or reservation of a ticket", "ticket", all(hasParent, parentEnds), func(s *scene) { s.parent.ended = false }),
	near("The host is [forgotten", "", all(forgotten, func(s *scene) { s.host.silent = during(5, 0) }),
		func(s *scene) { s.host.silent = during(5, 4.8) }),
	near("to a higher priority after", "preemptible", all(ends(fsm.CausePreempted, 0), hasRival("priority")),
		func(s *scene) { s.rival.request.Priority = 0 }),
	near("and to `lockctl drain", "preemptible", all(ends(fsm.CauseDrained, 0), drained), func(s *scene) { s.options = nil }),

	// Work that is ended.
	near("A signal to the pid", "", all(cutShort, signalled), func(s *scene) { s.signalled = false }),
	near("The same applies if lockersh is killed", "", cutShort, func(s *scene) { s.charge.target = restOfJob }),
	near("end its other processes", "kill-rest", cutShort, func(s *scene) { s.options = nil }),
	near("You can cancel a paused job", "failover", all(cutShort, func(s *scene) { s.work.deadline.Until = 1 }),
		func(s *scene) { s.work.deadline.Until = forever }),
	near("A lease kills the job", "lease", hindered(7, 0), hindered(2, 0)),
	near("lose the lock when it has been held", "hold", all(), func(s *scene) { s.request.HoldLimit = time.Hour }),

	// Processes that are left.
	near("A command that ends by itself", "", commandEnds, func(s *scene) { s.terms.WaitAll = true }, func(s *scene) { s.work.endedByItself = false }),
	near("A daemon, such as", "", commandEnds, func(s *scene) { s.began = ago(1) }, herdLoses),
	near("The job has started a daemon", "", all(herdLoses, func(s *scene) { s.work.shape = rootDaemonShape }),
		func(s *scene) { s.work.shape = daemonShape }),

	// Holds that stay.
	near("The lock is reserved", "reserve", all(cutShort, func(s *scene) { s.h.Detail = &fsm.Detail{Pass: fsm.Pass{Seal: fsm.Seal{1}}} }),
		func(s *scene) { s.cutShort = false }),
	near("tells the cluster that a host is down", "", func(s *scene) { s.host.kernel = nil },
		func(s *scene) {
			s.host.kernel, s.host.nodeBoots = new(fateKernel), []string{s.wrapper.kernel.boot.ID()}
		}),
	near("no node and no pidstatd", "", all(onDesk, bothDie), func(s *scene) { s.reaperKilled = false }, onAgent),
	near("Its host has no node that could sync", "files", all(onDesk, bothDie, func(s *scene) { s.h.pinnedByWrites = true }),
		onAgent, func(s *scene) { s.h.pinnedByWrites = false }),
	near("In these cases, the lock", "program", onDesk, func(s *scene) { s.wrapper.ties = []*fateTie{{whole: true, seenBy: new(simNode)}} }),
	near("The container is not in that unit", "docker", all(cutShort, stranded), func(s *scene) { s.cutShort = false }),
	near("the cluster keeps it for the file", "", func(s *scene) { s.saved, s.h.Suspended = true, new(fsm.Suspension) },
		func(s *scene) { s.saved = false }),

	// The order of waiters.
	near("unless they give a [priority]", "priority", hasRival(""), hasRival("priority")),
	near("[drop older waiters]", "newest", hasRival(""), func(s *scene) { s.request.Newest = false }),
	near("A waiter that is stopped", "", all(hasRival(""), rivalIsOlder, func(s *scene) { s.rival.task.stood = during(61, 59) }),
		func(s *scene) { s.rival.task.stood = during(5, 0) }),
	near("Their place is kept", "", all(hasRival(""), rivalIsOlder, func(s *scene) { s.rival.task.unreachable = during(61, 59) }),
		func(s *scene) { s.rival.task.unreachable = during(5, 0) }),
	near("Their requests keep their places", "", all(hasRival(""), func(s *scene) { s.rival.host.drained = true }),
		all(drained, func(s *scene) { s.rival.host.drained = false })),
	near("So another waiting host", "", all(hasRival("checkpoint"), func(s *scene) { s.rival.task.stoodAside = true }), hasRival("checkpoint")),
	near("It asks again with its old place", "", all(hasRival(""), func(s *scene) { s.rival.task.lackedTasks = true }),
		func(s *scene) { s.task.lackedTasks, s.rival.host = true, s.host }),
	near("to a higher priority, or to", "", all(hasRival("checkpoint"), rivalGaveWay(60)), rivalGaveWay(65)),

	// Waits.
	near("A *drain* stops", "", drained, func(s *scene) { s.host.closing = true }, onDesk),
	near("a request for more slots than are left", "slots", stoppedSlots("a"), stoppedSlots("b")),
	near("If they are missing at the grant", "", func(s *scene) { s.host.lacksTasks, s.task.lackedTasks = 1, true },
		func(s *scene) { s.host.lacksTasks = 0 }),
	near("frees the lock, and asks for it again", "checkpoint", func(s *scene) { s.task.stoodAside, s.task.runs = true, []*fateJob{s.fateJob} },
		func(s *scene) { s.began = ago(90) }),
	near("`--timeout` ends the refresh", "files", func(s *scene) { s.granted, s.host.filerHangs = true, 1 }, func(s *scene) { s.options = nil }),

	// Refusals.
	near("signal n ended the command, or it", "", all(cancelled, refused(context.Canceled)), refused(client.ErrRefused)),
	near("has left no room", "", all(refused(errNoTasks), func(s *scene) { s.task.lackedTasks = true }), refused(client.ErrBusy)),
	near("by default, and with", "", all(refused(client.ErrNoServer), hindered(90, 0)), hindered(30, 0), refused(client.ErrRefused)),
	near("`--try` or `-n`", "try", all(refused(client.ErrNoServer), hindered(5, 0)), hindered(1, 0), func(s *scene) { s.request.Once = time.Hour }),
	near("try all servers N times", "connect-tries", all(refused(client.ErrNoServer), hindered(1, 0)), hindered(30, 29)),
	near("[give up](#waiting)", "timeout", all(refused(client.ErrTimeout), hasRival("")),
		func(s *scene) { s.task.asked = ago(5) }, func(s *scene) { s.rival.gone, s.rival.vanished = true, ago(100) }),
	near("[skip the command]", "once-retry", all(refused(client.ErrSkipped), hasRival("once-retry"), func(s *scene) { s.rival.finished = true }),
		func(s *scene) { s.rival.finished, s.rival.granted = false, true }),
	near("A run counts from the grant", "once", all(refused(client.ErrSkipped), hindered(5, 0)), func(s *scene) { clear(s.host.holds) }),
	near("has come, and the command", "newest", all(refused(client.ErrReplaced), hasRival("newest")), rivalIsOlder),
	near("the [lock was lost]", "", all(refused(client.ErrLost), hindered(5, 0), ends(fsm.CauseBroken, 0)), func(s *scene) { s.h.lost = time.Time{} }),
	near("A job pauses when no server", "failover", all(refused(errLate), hindered(7, 0)), hindered(1, 0)),
	near("the program itself failed", "", all(refused(errNoShepherd), func(s *scene) { s.shepherdKilled = true }), refused(client.ErrBusy)),
	near("`--for` waits for it", "for", all(refused(errUnwatched), hindered(30, 0)), hindered(10, 0)),
	near("A request for more than the cap", "take", all(refused(client.ErrRefused), func(s *scene) { s.host.caps["a"] = 1 }),
		func(s *scene) { s.request.Take = 1 }),
	near("the ticket is stale", "ticket", all(refused(client.ErrStale), hasParent, parentEnds), func(s *scene) { s.granted = true }),
	near("but not on a drained host", "ticket", drained, func(s *scene) { s.granted = true }, onDesk),
	near("A request that does not fit", "ticket,take", all(refused(client.ErrRefused), hasParent),
		func(s *scene) { s.parent.grant.Slots = []uint32{0, 1} }),

	// Statuses.
	near("A program that runs a command ends", "", all(cutShort, signalled, func(s *scene) { s.work.obeyed = true }),
		func(s *scene) { s.work.obeyed = false }, func(s *scene) { s.flushFailed = true }),
	near("lockersh names the cause", "", all(ends(fsm.CauseBroken, 0), exits(holder.StatusLost)), exits(0), exits(1)),
	near("the command was saved, and the cluster", "", all(exits(holder.StatusSuspended), func(s *scene) { s.saved, s.h.endedBySuspension = true, true }),
		exits(0)),
	near("A cancelled lockersh may exit earlier", "files", all(cancelled, exits(143)), exits(0), func(s *scene) { s.terms.Flushes = false }),
	near("the [containers]", "docker", all(cutShort, exits(143)), exits(0), func(s *scene) { s.options = nil }),
	near("So sudo always gets", "", all(cutShort, exits(137), func(s *scene) { s.work.sudoIsTold = true }), exits(0), func(s *scene) { s.work.sudoIsTold = false }),
}

func TestNoExcuseCoversItsNearCases(t *testing.T) {
	for _, e := range allExcuses() {
		i := slices.IndexFunc(nearCases, func(c nearCase) bool { return strings.HasPrefix(e.words, c.words) })
		if i < 0 || len(nearCases[i].misses) == 0 {
			t.Errorf("add a near case for %v", e)
			continue
		}
		c := nearCases[i]
		applies := func(changes ...change) (result bool) {
			nodetest.Bubble(t, func(t *testing.T) {
				s := newScene(t, c.options)
				all(changes...)(s)
				result = e.applies(s.fateJob, s.h)
			})
			return result
		}
		if !applies(c.covered) {
			t.Errorf("%v does not cover its own case", e)
		}
		for n, miss := range c.misses {
			if applies(c.covered, miss) {
				t.Errorf("%v covers its near case %d", e, n+1)
			}
		}
	}
}

// A scene has the judge's records of a job that has worked on an agent's host for a minute. Nothing runs in it.
type scene struct {
	*fateJob
	t     *testing.T
	h     *holdFate
	rival *fateJob
}

func newScene(t *testing.T, options string) *scene {
	f := &fates{
		ctx: t.Context(), fateSettings: fateSettings{term: 10 * time.Second, grace: shippedGrace},
		holds: map[fsm.Fence]*holdFate{}, caps: map[string]uint32{},
	}
	s := &scene{t: t}
	s.fateJob = s.addJob(f, options, 60)
	s.work.tree = herdtest.New(s.herdTerms(), herdtest.Process{}, func(herd.Action) {})
	s.work.habits = map[int]*habit{herdtest.Command: {born: ago(60)}}
	s.began, s.grant = ago(60), client.Grant{Fence: 1}
	s.h = newHoldFate(fsm.Hold{}, s.fateJob, time.Now())
	s.h.granted, f.holds[1] = s.began, s.h
	return s
}

// addJob adds a waiter on a host of its own.
func (s *scene) addJob(f *fates, options string, age float64) *fateJob {
	kind, err := newHolderKind(f.fateSettings, strings.FieldsFunc("lock,"+options, func(r rune) bool { return r == ',' }))
	nodetest.Must(s.t, err)
	j := &fateJob{holderKind: kind, lock: "a", host: newSceneHost(f, agentHost), task: &fateTask{asked: ago(age)}, plan: plannedJob{dice: 4}}
	j.wrapper, j.shepherd = j.host.kernel.spawn(j), j.host.kernel.spawn(j)
	f.allJobs = append(f.allJobs, j)
	return j
}

func newSceneHost(f *fates, kind hostKind) *fateHost {
	h := &fateHost{fates: f, kind: kind, rate: 1, booted: ago(60)}
	h.kernel = &fateKernel{host: h, booted: time.Now(), processes: map[int32]*fateProcess{}}
	return h
}

func (s *scene) command() *herdtest.Process { return s.work.tree.Find(herdtest.Command) }

func ago(seconds float64) time.Time {
	return time.Now().Add(-time.Duration(seconds * float64(time.Second)))
}

func during(from, to float64) timeline { return timeline{periods: []period{{ago(from), ago(to)}}} }

func all(changes ...change) change {
	return func(s *scene) {
		for _, c := range changes {
			c(s)
		}
	}
}

// hindered takes its times as seconds before now, like the functions below.
func hindered(from, to float64) change {
	return func(s *scene) { s.task.hindered, s.task.silent = during(from, to), during(from, to) }
}

// ends lets the hold end now, after an earlier notice.
func ends(cause fsm.Cause, told float64) change {
	return func(s *scene) {
		h := s.h
		h.cause, h.causes, h.broken = cause, map[fsm.Cause]time.Time{cause: ago(told)}, cause == fsm.CauseBroken
		h.lost, h.ended, h.over = ago(told), time.Now(), true
	}
}

func killed(seconds float64) change { return func(s *scene) { s.work.killed = ago(seconds) } }
func opened(seconds float64) change { return func(s *scene) { s.work.writes.opened = ago(seconds) } }
func refused(err error) change      { return func(s *scene) { s.charge.refusal = err } }
func exits(status int) change       { return func(s *scene) { s.charge.status = status } }

func hasRival(options string) change {
	return func(s *scene) {
		s.rival = s.addJob(s.host.fates, options, 30)
		s.charge.passed = s.rival
	}
}

func rivalGaveWay(seconds float64) change {
	return func(s *scene) { s.rival.task.runs = []*fateJob{{gone: true, vanished: ago(seconds)}} }
}

func stoppedSlots(pool string) change {
	return func(s *scene) { s.host.unpauses = []fsm.Command{fsm.UnpauseSlots{Lock: pool}} }
}

func rivalIsOlder(s *scene)   { s.rival.task.asked = ago(120) }
func survives(s *scene)       { s.command().Barred = true }
func releases(s *scene)       { s.h.released = true }
func pinned(s *scene)         { s.h.Pin.Pinned = true }
func reportedDead(s *scene)   { s.h.reportedDead = true }
func forgotten(s *scene)      { s.h.forgotten = true }
func cutShort(s *scene)       { s.cutShort = true }
func signalled(s *scene)      { s.signalled = true }
func cancelled(s *scene)      { s.task.cancelled = true }
func drained(s *scene)        { s.host.drained = true }
func parentEnds(s *scene)     { s.parent.ended = true }
func herdLoses(s *scene)      { s.work.tree.Herd.Lost = true }
func wrapperDies(s *scene)    { s.wrapper.dead = true }
func shepherdStands(s *scene) { s.shepherd.stop() }
func closesTies(s *scene)     { s.wrapper.stolenAt = ago(15) }
func onDesk(s *scene)         { s.host = newSceneHost(s.host.fates, deskHost) }
func onAgent(s *scene)        { s.host = newSceneHost(s.host.fates, agentHost) }
func orphaned(s *scene)       { s.h.orphaned = true }
func stranded(s *scene)       { s.h.Detail = &fsm.Detail{Stranded: true} }

func failsOver(s *scene) {
	ends(fsm.CauseFailover, 0)(s)
	s.h.renewed, s.h.confirmed = ago(10), ago(10)
}

func bothDie(s *scene) {
	s.wrapper.dead, s.shepherd.dead, s.reaperKilled, s.cutShort = true, true, true, true
}

func hasParent(s *scene) {
	s.parent = s.addJob(s.host.fates, "program", 90)
	s.parent.began = ago(90)
}

func cloned(s *scene) {
	s.host.clone, s.host.hindered = &fateHost{booted: ago(10)}, during(11, 0)
}

func engineHangs(s *scene) {
	s.command().Seized = true
	s.work.container = &fateContainer{relay: s.host.kernel.spawn(s.fateJob), running: true}
	s.host.engineHangs, s.host.engineHung = 1, ago(5)
}

func commandEnds(s *scene) {
	s.work.tree.Exit(s.command(), 0)
	s.work.tree.Wait(0)
	s.work.endedByItself, s.work.commandEnded = true, time.Now()
}
