package jobtree_test

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"
	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/holding/jobtree"
	"github.com/lockerd/lockerd/internal/holding/jobtree/jobtreetest"
)

// TestScripts runs testdata/*.txt on the simulated host. Each case starts a job, whose command has the
// pid 2. Its grace is 2 s, and its signal for a loss is HUP, or KILL with "deadly".
//
//	job [leave|end|kill] [waitall] [session] [anyend] [lease] [nograce] [deadly] [TRAIT]...
//
// The input has one event on each line. Each new process gets the next pid.
//
//	fork PARENT [setsid] [TRAIT]...   a parent of 1 makes an orphan
//	setsid PID, return PID            the latter ends the system call of a busy process
//	close PID                         it closes the work pipe
//	continue PID                      its tracer lets it run
//	exit PID [CODE], kill PID SIGNAL  the signal comes from outside
//	cancel SIGNAL, pass SIGNAL, lose  orders of the wrapper
//	late, renew                       the deadline passes, or is extended
//	pin, unpin                        the cluster has confirmed a pin, or is about to learn of its end
//	outer begins|ends|killed
//	killed wrapper|shepherd [reaping] the shepherd has reaped the command, and not said so
//	reuse PID                         the next process gets this pid
//	wait TIME, sleep TIME             during a sleep, the job tree does not run
//	looks                             how often the job tree has read the tree or a state since the last "looks"
//
// After a line that ends with "unnoticed", the job tree gets no event. The traits are untraceable, hidden,
// barred, relays, traced, watched, stubborn, shepherd, conmon, attached, removes, idle, stoppable, busy, nopipe, secret and forks: see jobtreetest.Process. The output has the
// events that cause actions or change the progress.
func TestScripts(t *testing.T) {
	datadriven.Walk(t, "testdata", func(t *testing.T, path string) {
		datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
			var actions []string
			h := newHost(termsOf(d.HasArg), traitsOf(d.HasArg), func(a jobtree.Action) { actions = append(actions, jobtreetest.Describe(a)) })
			var out strings.Builder
			for line := range strings.Lines(d.Input) {
				before, words := h.progress(), strings.Fields(line)
				h.play(t, words)
				result := summarize(actions)
				if words[0] == "looks" {
					result, h.Looks = fmt.Sprint(" ", h.Looks), 0
				}
				if after := h.progress(); after != before {
					result += " " + after
				}
				if result != "" {
					fmt.Fprintf(&out, "%s:%s\n", strings.TrimSpace(line), result)
				}
				actions = nil
			}
			return out.String()
		})
	})
}

// host plays the lines of a script.
type host struct{ *jobtreetest.Host }

func newHost(terms jobtree.Terms, first jobtreetest.Process, acted func(jobtree.Action)) host {
	return host{jobtreetest.New(terms, first, acted)}
}

func termsOf(has func(string) bool) jobtree.Terms {
	terms := jobtree.Terms{LostSignal: syscall.SIGHUP, Grace: 2 * time.Second, Rest: jobtree.AwaitRest, WaitAll: has("waitall"), AnyEnd: has("anyend"), Pause: !has("lease")}
	for name, rest := range map[string]jobtree.Rest{"leave": jobtree.LeaveRest, "end": jobtree.EndRest, "kill": jobtree.KillRest} {
		if has(name) {
			terms.Rest = rest
		}
	}
	terms.WaitSession = has("session")
	if has("nograce") {
		terms.Grace = 0
	}
	if has("deadly") {
		terms.LostSignal = syscall.SIGKILL
	}
	return terms
}

func traitsOf(has func(string) bool) jobtreetest.Process {
	return jobtreetest.Process{
		Process:     jobtree.Process{Hidden: has("hidden"), Barred: has("barred"), Relays: has("relays"), Traced: has("traced")},
		Untraceable: has("untraceable"), Stubborn: has("stubborn"), Shepherd: has("shepherd"), Busy: has("busy"), ForksOnStop: has("forks"),
		Conmon: has("conmon"), Attached: has("attached"), Removes: has("removes"), Idle: has("idle"), Observed: has("watched"),
		Stoppable: has("stoppable"), NoPipe: has("nopipe"), Secret: has("secret"),
	}
}

// play carries out one line of a script.
func (h host) play(t *testing.T, words []string) {
	has := func(word string) bool { return slices.Contains(words[1:], word) }
	words = append(slices.Clone(words), "", "")
	pid, _ := strconv.Atoi(words[1])
	code, _ := strconv.Atoi(words[2])
	span, _ := time.ParseDuration(words[1])
	sig := cmp.Or(unix.SignalNum("SIG"+words[1]), unix.SignalNum("SIG"+words[2]))
	var event jobtree.Event
	switch p := h.Find(pid); words[0] {
	case "fork":
		h.Fork(pid, traitsOf(has), has("setsid"))
	case "setsid":
		p.Session = pid
	case "close":
		p.NoPipe = true
	case "return":
		p.Busy = false
	case "exit":
		h.Exit(p, syscall.WaitStatus(code<<8))
	case "kill":
		h.Signal(p, sig)
		if sig == syscall.SIGCONT && p.Parent == jobtreetest.Reaper {
			event = jobtree.Continued{}
		}
	case "cancel":
		event = jobtree.Order{Cancel: sig, Signal: sig}
	case "pass":
		event = jobtree.Order{Signal: sig}
	case "lose":
		event = jobtree.Order{Lose: true}
	case "late":
		h.IsLate, event = true, jobtree.Tick{}
	case "renew":
		h.IsLate, span = false, jobtree.CheckInterval
	case "pin", "unpin":
		h.Confirmed, event = words[0] == "pin", jobtree.Tick{}
	case "continue":
		p.Seized = false
	case "outer":
		event = jobtree.OuterPause{Begins: has("begins"), Killed: has("killed")}
	case "reuse":
		h.LastPID = pid - 1
	case "killed":
		if has("reaping") {
			h.Zombies, h.Rules.Ended = nil, true
		}
		if has("shepherd") {
			h.KillShepherd()
		} else {
			event = jobtree.Survived{}
		}
	case "sleep":
		h.Advance(h.Clock + span)
		span = 0
	case "wait", "looks":
	default:
		t.Fatalf("unknown event %q", words[0])
	}
	if has("unnoticed") {
		return
	}
	if event != nil {
		h.Step(event)
	}
	h.Wait(span)
}

func (h host) progress() string {
	var words []string
	for _, name := range []string{"Ended", "Lost", "Expired", "Aborted", "Stuck", "Paused", "Releasing"} {
		if reflect.ValueOf(h.Rules.Progress).FieldByName(name).Bool() {
			words = append(words, strings.ToLower(name))
		}
	}
	for _, session := range h.Rules.Daemons {
		words = append(words, fmt.Sprint("daemon=", session))
	}
	for _, id := range slices.Compact(slices.Sorted(slices.Values(h.Rules.Freed))) {
		words = append(words, fmt.Sprint("freed=", id))
	}
	if slices.ContainsFunc(h.All, (*jobtreetest.Process).Pins) {
		words = append(words, "pinned")
	}
	if h.Rules.Over() {
		words = append(words, "over")
	}
	return fmt.Sprint(words)
}

// summarize lists each action once, at its first place, with its count.
func summarize(actions []string) (text string) {
	counts := make(map[string]int)
	for _, a := range actions {
		counts[a]++
	}
	for _, a := range actions {
		if counts[a] > 1 {
			text += fmt.Sprintf(" %s (%d times),", a, counts[a])
		} else if counts[a] == 1 {
			text += " " + a + ","
		}
		delete(counts, a)
	}
	return strings.TrimSuffix(text, ",")
}

func TestCensusIsBounded(t *testing.T) {
	h := newHost(jobtree.Terms{Rest: jobtree.AwaitRest}, jobtreetest.Process{}, func(jobtree.Action) {})
	for range jobtree.MaxDaemons + 1 {
		h.Fork(jobtreetest.Reaper, jobtreetest.Process{}, true)
	}
	h.Wait(jobtree.CensusInterval + jobtree.DaemonAge)
	if got := len(h.Rules.Daemons); got != jobtree.MaxDaemons {
		t.Errorf("got %d daemons, want %d", got, jobtree.MaxDaemons)
	}
}

// countingHost counts the lists of adopted children.
type countingHost struct {
	host
	lists int
}

func (c *countingHost) Adopted() []jobtree.Child {
	c.lists++
	return c.host.Adopted()
}

func TestCommandThatLeavesNothingCostsNoLook(t *testing.T) {
	h := &countingHost{host: newHost(jobtree.Terms{Rest: jobtree.AwaitRest, WaitSession: true}, jobtreetest.Process{}, func(jobtree.Action) {})}
	h.Exit(h.Find(jobtreetest.Command), 0)
	reaped := h.Zombies[0].Reaped
	h.Zombies = nil
	h.Rules.Step(reaped, h)
	if !h.Rules.Over() || h.Rules.Next() != 0 || h.lists+h.Looks != 0 {
		t.Errorf("over: %v; next tick: %v; %d further lists and %d looks", h.Rules.Over(), h.Rules.Next(), h.lists, h.Looks)
	}
}

// forkingHost lets a process with the work pipe fork and exit while the job tree looks at its parent.
type forkingHost struct {
	host
	runner int
}

func (f *forkingHost) MayHoldPipe(pid int) bool {
	if p := f.Find(f.runner); p != nil {
		f.Fork(p.PID, jobtreetest.Process{}, false)
		f.Exit(p, 0)
	}
	return f.host.MayHoldPipe(pid)
}

func TestWorkThatForksAndExitsDuringALookKeepsTheLock(t *testing.T) {
	h := &forkingHost{host: newHost(jobtree.Terms{Rest: jobtree.AwaitRest, WaitSession: true}, jobtreetest.Process{}, func(jobtree.Action) {}), runner: 4}
	for _, line := range []string{"fork 2", "fork 3", "close 3", "exit 2 0 unnoticed"} {
		h.play(t, strings.Fields(line))
	}
	reaped := h.Zombies[0].Reaped
	h.Zombies = nil
	h.Rules.Step(reaped, h)
	if h.Rules.Over() {
		t.Error("the job is over, although a process with the work pipe is left")
	}
}

func TestEndedProcessFreesNoWorkerOfItsSession(t *testing.T) {
	for _, c := range []struct {
		lines  []string
		misses bool
	}{
		{[]string{"fork 2 setsid", "fork 3", "exit 2 1 unnoticed", "exit 3 1 unnoticed"}, false},
		{[]string{"fork 2 setsid", "fork 3", "exit 3", "fork 4", "exit 2 1 unnoticed", "exit 4 0 unnoticed"}, true},
	} {
		h := newHost(jobtree.Terms{Rest: jobtree.AwaitRest, WaitSession: true}, jobtreetest.Process{}, func(jobtree.Action) {})
		for _, line := range c.lines {
			h.play(t, strings.Fields(line))
		}
		reaped := h.Zombies[0].Reaped
		h.Zombies = h.Zombies[1:]
		h.Rules.Step(reaped, onlyZombiesAdopted{h, c.misses})
		if h.Rules.Over() {
			t.Errorf("%q: the job is over, although a worker below su is left", c.lines)
		}
	}
}

// onlyZombiesAdopted can miss the living orphans in Adopted, as if their parents ended just after that list.
type onlyZombiesAdopted struct {
	host
	misses bool
}

func (h onlyZombiesAdopted) Adopted() []jobtree.Child {
	return slices.DeleteFunc(h.host.Adopted(), func(c jobtree.Child) bool { return h.misses && h.Find(c.PID) != nil })
}

func TestOnlyLooseMembersSlowTheChecks(t *testing.T) {
	const members = 300
	for untraceable, want := range map[bool]time.Duration{false: jobtree.CheckInterval, true: members * jobtree.TimePerLoose} {
		h := newHost(jobtree.Terms{Pause: true}, jobtreetest.Process{}, func(jobtree.Action) {})
		for range members {
			h.Fork(jobtreetest.Command, jobtreetest.Process{Untraceable: untraceable}, false)
		}
		h.play(t, []string{"late"})
		h.Wait(jobtree.CheckInterval)
		if got := h.Rules.Next() - h.Clock; got != want {
			t.Errorf("untraceable %v: the next check is in %v, want %v", untraceable, got, want)
		}
	}
}

func TestKillOfTheWrapperIsNoSuccessBelowSudo(t *testing.T) {
	h := newHost(termsOf(func(string) bool { return false }), jobtreetest.Process{Process: jobtree.Process{Relays: true}, Stubborn: true}, func(jobtree.Action) {})
	h.play(t, []string{"killed", "wrapper"})
	h.play(t, []string{"exit", "2", "0"})
	if got := h.Rules.Status; !got.Signaled() || got.Signal() != syscall.SIGKILL {
		t.Errorf("the status is %#x, want that of SIGKILL", got)
	}
}

func TestWorkBelowSudoIsNotStuckDuringItsGrace(t *testing.T) {
	const grace = time.Minute
	h := newHost(jobtree.Terms{LostSignal: syscall.SIGTERM, Grace: grace, Pause: true}, jobtreetest.Process{Process: jobtree.Process{Relays: true}, Stubborn: true}, func(jobtree.Action) {})
	for _, line := range []string{"fork 2 barred", "late", "lose"} {
		h.play(t, strings.Fields(line))
	}
	h.Wait(grace + jobtree.AlarmTime)
	early := h.Rules.Stuck
	h.Wait(2 * time.Second)
	if early || !h.Rules.Stuck {
		t.Errorf("stuck before sudo could kill it: %v; afterwards: %v", early, h.Rules.Stuck)
	}
}

func TestServiceThatReplacesItsChildrenIsOutOfReachInTheEnd(t *testing.T) {
	const service = 3
	h := newHost(termsOf(func(string) bool { return false }), jobtreetest.Process{}, func(jobtree.Action) {})
	h.play(t, strings.Fields("fork 1 setsid barred"))
	h.Step(jobtree.Order{Lose: true})
	for until := h.Clock + time.Minute; !h.Rules.Over() && h.Clock < until; {
		h.Fork(service, jobtreetest.Process{Stubborn: true}, false)
		h.Wait(jobtree.KillInterval)
	}
	h.Fork(service, jobtreetest.Process{}, false)
	if !h.Rules.Over() || len(h.Rules.Workers(h.Tree())) > 0 {
		t.Errorf("over: %v; the workers are %v", h.Rules.Over(), h.Rules.Workers(h.Tree()))
	}
}
