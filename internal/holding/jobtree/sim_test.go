package jobtree_test

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/holding/jobtree"
	"github.com/lockerd/lockerd/internal/holding/jobtree/jobtreetest"
)

var seeds = flag.Uint64("seeds", 3000, "the number of random jobs")

// simulation plays random lines of a script, and checks the invariants of the package comment. It
// judges by the processes of the host and by what was asked, not by the job tree's own notes.
type simulation struct {
	host
	t      *testing.T
	random *rand.Rand
	script []string

	outer         bool
	hadOuter      bool // an outer job has asked for the present pause
	cutShort      bool
	mayKill       bool                  // a user or the cluster has asked for an end
	deadBy        time.Duration         // when all processes must have ended; 0 for never
	asked         map[int]time.Duration // when each relay has last got a signal to pass on
	detached      map[int]bool          // the sessions that have had an orphan
	stoppedByUser map[int]bool
	freed         map[int]bool // the orphans that the job tree has once freed
	wasHidden     map[int]bool // such a process appears when its parent ends, and runs until the next look
}

// A failure prints a script for testdata.
func TestRandomJobsKeepTheInvariants(t *testing.T) {
	for seed := range *seeds {
		s := &simulation{t: t, random: rand.New(rand.NewPCG(seed, 0)), stoppedByUser: make(map[int]bool), wasHidden: make(map[int]bool)}
		s.asked, s.detached, s.freed = make(map[int]time.Duration), make(map[int]bool), make(map[int]bool)
		first := "job " + s.oneOf("", "", "leave", "end", "kill") + s.oneOf("", " session") + s.some("waitall", "anyend", "lease", "nograce", "deadly", "relays", "untraceable", "stubborn")
		has := func(word string) bool { return slices.Contains(strings.Fields(first), word) }
		s.script = []string{fmt.Sprint("# seed ", seed), first}
		s.host = newHost(termsOf(has), traitsOf(has), s.checkAction)
		for len(s.script) < 80 && !s.Rules.Over() {
			spared := s.IsLate && s.maySpare()
			s.run(s.choose())
			if spared { // the lock stays, so the job tree may take its time to notice that the watcher has left
				s.run(fmt.Sprint("wait ", jobtree.SparedInterval))
			}
			s.run("wait 200ms")
			s.checkProcesses()
		}
	}
}

func (s *simulation) oneOf(words ...string) string { return words[s.random.IntN(len(words))] }

func (s *simulation) some(words ...string) (text string) {
	for _, word := range words {
		if s.random.IntN(7) == 0 {
			text += " " + word
		}
	}
	return text
}

func (s *simulation) run(line string) {
	s.script = append(s.script, line)
	s.play(s.t, strings.Fields(line))
}

func (s *simulation) require(ok bool, format string, args ...any) {
	if !ok {
		s.t.Fatalf("%s, after\n%s", fmt.Sprintf(format, args...), strings.Join(s.script, "\n"))
	}
}

func (s *simulation) mustPause() bool { return s.IsLate && !s.maySpare() || s.outer }

// maySpare reports whether the lock stays, and a pause that has not begun would harm the job.
func (s *simulation) maySpare() bool {
	return s.Confirmed && s.Rules.Pause && !s.Rules.Held && slices.ContainsFunc(s.Rules.Freed.Without(s.Tree()), jobtree.Process.Watched)
}

func (s *simulation) endWithin(d time.Duration) {
	s.mayKill = true
	if s.deadBy == 0 || s.Clock+d < s.deadBy {
		s.deadBy = s.Clock + d
	}
}

// choose returns the next line, and notes what that line demands.
func (s *simulation) choose() string {
	s.require(len(s.All) > 0, "no process is left, and the job is not over")
	p := s.All[s.random.IntN(len(s.All))]
	switch n := s.random.IntN(100); {
	case n < 35 && p.Runs() && !s.mustPause() && len(s.All) < 12 && !s.Rules.Stuck:
		return fmt.Sprint("fork ", s.oneOf("1", fmt.Sprint(p.PID), fmt.Sprint(p.PID)), s.oneOf("", " setsid"), s.oneOf("", " untraceable"),
			s.oneOf("", "", " nopipe"), s.some("stubborn", "forks", s.oneOf("hidden", "barred", "watched", "relays")))
	case n < 35:
	case n < 42 && p.Runs() && !s.mustPause():
		return fmt.Sprint("exit ", p.PID, s.oneOf("", " 1"))
	case n < 46 && p.Runs() && !p.Hidden:
		s.stoppedByUser[p.PID] = true
		return fmt.Sprint("kill ", p.PID, " STOP")
	case n < 52:
		delete(s.stoppedByUser, p.PID)
		// The signal of an earlier cancel may now kill the command during a pause, which ends the job.
		s.mayKill = s.mayKill || p.PID == jobtreetest.Command && p.Stopped && s.cutShort && s.mustPause()
		return fmt.Sprint("kill ", p.PID, " CONT")
	case n < 64 && !s.IsLate:
		if !s.Rules.Pause {
			s.endWithin(0)
		}
		return "late"
	case n < 72 && s.deadBy == 0:
		return "renew"
	case n < 72:
	case n > 94 && !s.Rules.Held:
		return s.oneOf("pin", "pin", "unpin")
	case n < 76 && s.deadBy == 0:
		s.outer, s.hadOuter = !s.outer, true
		return map[bool]string{true: "outer begins", false: "outer ends"}[s.outer]
	case n < 78:
		s.endWithin(s.Rules.Grace)
		return "lose"
	case n < 81:
		s.cutShort = true
		if s.mustPause() {
			s.endWithin(s.Rules.Grace)
		}
		return "cancel " + s.oneOf("TERM", "INT")
	case n < 83 && s.deadBy == 0:
		s.cutShort = true
		if s.IsLate || s.outer {
			s.endWithin(0)
		}
		return "killed " + s.oneOf("wrapper", "shepherd")
	}
	return "wait " + s.oneOf("1s", "4s")
}

func (s *simulation) checkAction(a jobtree.Action) {
	p := s.Find(a.Process.PID)
	pauses := a.Verb != jobtree.Send || slices.Contains([]syscall.Signal{syscall.SIGSTOP, syscall.SIGCONT, syscall.SIGCHLD}, a.Signal)
	s.require(!s.isFreed(p) || pauses && s.hadOuter, "%s reaches a freed process", jobtreetest.Describe(a))
	isRelay := p != nil && p.Relays
	if isRelay && a.Verb == jobtree.Send {
		s.require(a.Signal != syscall.SIGKILL || s.asked[p.PID] != 0, "%s comes before any request to stop", jobtreetest.Describe(a))
		if a.Signal == jobtree.RelayedSignal(a.Signal) {
			s.asked[p.PID] = s.Clock
		}
	}
	switch {
	case a.Signal == syscall.SIGCONT && s.asked[a.Process.PID] != 0:
	case a.Verb == jobtree.Release || a.Signal == syscall.SIGCONT:
		s.require(!s.mustPause() || len(s.All) == 0, "%s lets the job run during a pause", jobtreetest.Describe(a))
	case a.Verb != jobtree.Send || p == nil || a.Signal == syscall.SIGCHLD:
	case a.Signal == syscall.SIGSTOP:
		parent := s.Find(p.Parent)
		s.require(parent == nil || parent.Barred || p.Stopped || !parent.Runs() && !parent.Stopping, "the parent can see %s", jobtreetest.Describe(a))
	default:
		passedOn := s.cutShort && (p.PID == jobtreetest.Command || a.Signal != syscall.SIGKILL)
		rest := s.Find(jobtreetest.Command) == nil && s.Rules.Rest >= jobtree.EndRest && (s.cutShort || s.Rules.AnyEnd)
		s.require(s.mayKill || passedOn || rest, "nobody has asked for %s", jobtreetest.Describe(a))
	}
}

// isFreed reports whether the process is or descends from an orphan that the job tree has once freed.
func (s *simulation) isFreed(p *jobtreetest.Process) bool {
	return p != nil && (s.freed[p.PID] || s.isFreed(s.Find(p.Parent)))
}

// isOfDaemon reports whether the process belongs to an orphan with a session of its own.
func (s *simulation) isOfDaemon(p *jobtreetest.Process) bool {
	return p != nil && (s.detached[p.Session] || s.isOfDaemon(s.Find(p.Parent)))
}

func (s *simulation) checkProcesses() {
	tree, over := s.Tree(), s.Rules.Over()
	s.hadOuter = s.outer || s.hadOuter && s.Rules.Held
	pinned := slices.ContainsFunc(tree, jobtree.Process.Pins)
	for _, p := range s.All {
		s.detached[p.Session] = s.detached[p.Session] || p.Parent == jobtreetest.Reaper && p.Session != jobtreetest.Reaper
		s.freed[p.PID] = s.freed[p.PID] || p.Parent == jobtreetest.Reaper && s.Rules.Freed.Has(p.PID, p.Session)
		isWork := p.Session == jobtreetest.Reaper && (!p.NoPipe || s.Rules.Status != 0)
		if s.isFreed(p) {
			s.require(!isWork, "the work %d is freed", p.PID)
			s.require(over || !s.outer || s.deadBy != 0 || pinned || !p.Runs(), "%d runs during the pause of an outer job", p.PID)
			continue
		}
		withinReach := slices.Contains(tree, p.Process) && !p.Barred
		s.wasHidden[p.PID] = s.wasHidden[p.PID] || !withinReach
		s.require(withinReach || pinned, "%d is out of reach, and nothing pins the job", p.PID)
		switch {
		case over:
			s.require(!s.Rules.WaitAll && (s.deadBy == 0 || !withinReach && s.isOfDaemon(p)), "the job is over, and %d is left", p.PID)
			s.require(!s.cutShort || s.Rules.Rest == jobtree.LeaveRest || p.Session != jobtreetest.Reaper, "the job is over, and the worker %d is left", p.PID)
			s.require(!s.Rules.WaitSession || !isWork, "the job is over, and the work %d is left", p.PID)
			s.require(!p.Seized, "the job is over, and %d is seized", p.PID)
		case !withinReach:
		case s.asked[p.PID] != 0 && (s.deadBy == 0 || s.Clock <= max(s.deadBy+s.Rules.Grace, s.asked[p.PID])+jobtree.RelayTime+jobtree.AlarmTime):
		case s.deadBy != 0 && s.Clock > s.deadBy+200*time.Millisecond:
			s.require(false, "%d has not been killed", p.PID)
		case s.mustPause():
			beingKilled := s.deadBy != 0 && s.Clock >= s.deadBy
			s.require(!p.Runs() || (pinned || beingKilled) && s.wasHidden[p.PID], "%d runs during a pause", p.PID)
		case !s.mayKill && !s.cutShort && s.Find(jobtreetest.Command) != nil:
			s.require(p.Runs() != s.stoppedByUser[p.PID], "%d runs: %v; its user has stopped it: %v", p.PID, p.Runs(), s.stoppedByUser[p.PID])
		}
	}
}
