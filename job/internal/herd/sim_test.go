package herd

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"
)

var seeds = flag.Uint64("seeds", 3000, "the number of random jobs")

// simulation plays random lines of a script, and checks the invariants of the package comment. It
// judges by the processes of the host and by what was asked, not by the herd's own notes.
type simulation struct {
	*host
	t      *testing.T
	random *rand.Rand
	script []string

	outer         bool
	cutShort      bool
	mayKill       bool          // a user or the cluster has asked for an end
	deadBy        time.Duration // when all processes must have ended; 0 for never
	stoppedByUser map[int]bool
	wasHidden     map[int]bool // such a process appears when its parent ends, and runs until the next look
}

// A failure prints a script for testdata.
func TestRandomJobsKeepTheInvariants(t *testing.T) {
	for seed := range *seeds {
		s := &simulation{t: t, random: rand.New(rand.NewPCG(seed, 0)), stoppedByUser: make(map[int]bool), wasHidden: make(map[int]bool)}
		first := "job " + s.oneOf("", "", "leave", "end", "kill") + s.some("waitall", "anyend", "lease", "nograce", "untraceable", "stubborn")
		has := func(word string) bool { return slices.Contains(strings.Fields(first), word) }
		s.script = []string{fmt.Sprint("# seed ", seed), first}
		s.host = newHost(termsOf(has), traitsOf(has), s.checkAction)
		for len(s.script) < 80 && !s.herd.Over() {
			spared := s.late && s.maySpare()
			s.run(s.choose())
			if spared { // the lock stays, so the herd may take its time to notice that the watcher has left
				s.run(fmt.Sprint("wait ", sparedInterval))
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

func (s *simulation) mustPause() bool { return s.late && !s.maySpare() || s.outer }

// maySpare reports whether the lock stays, and a pause that has not begun would harm the job.
func (s *simulation) maySpare() bool {
	return s.confirmed && s.herd.Pause && !s.herd.Held && slices.ContainsFunc(s.Tree(), Process.Watched)
}

func (s *simulation) endWithin(d time.Duration) {
	s.mayKill = true
	if s.deadBy == 0 || s.now+d < s.deadBy {
		s.deadBy = s.now + d
	}
}

// choose returns the next line, and notes what that line demands.
func (s *simulation) choose() string {
	s.require(len(s.all) > 0, "no process is left, and the job is not over")
	p := s.all[s.random.IntN(len(s.all))]
	switch n := s.random.IntN(100); {
	case n < 35 && p.runs() && !s.mustPause() && len(s.all) < 12 && !s.herd.Stuck:
		return fmt.Sprint("fork ", s.oneOf("1", fmt.Sprint(p.PID), fmt.Sprint(p.PID)), s.oneOf("", " setsid"), s.oneOf("", " untraceable"),
			s.some("stubborn", "forks", s.oneOf("hidden", "barred", "watched")))
	case n < 35:
	case n < 42 && p.runs() && !s.mustPause():
		return fmt.Sprint("exit ", p.PID)
	case n < 46 && p.runs() && !p.Hidden:
		s.stoppedByUser[p.PID] = true
		return fmt.Sprint("kill ", p.PID, " STOP")
	case n < 52:
		delete(s.stoppedByUser, p.PID)
		return fmt.Sprint("kill ", p.PID, " CONT")
	case n < 64 && !s.late:
		if !s.herd.Pause {
			s.endWithin(0)
		}
		return "late"
	case n < 72 && s.deadBy == 0:
		return "renew"
	case n < 72:
	case n > 94 && !s.herd.Held:
		return s.oneOf("pin", "pin", "unpin")
	case n < 76 && s.deadBy == 0:
		s.outer = !s.outer
		return map[bool]string{true: "outer begins", false: "outer ends"}[s.outer]
	case n < 78:
		s.endWithin(s.herd.Grace)
		return "lose"
	case n < 81:
		s.cutShort = true
		if s.mustPause() {
			s.endWithin(s.herd.Grace)
		}
		return "cancel " + s.oneOf("TERM", "INT")
	case n < 83 && s.deadBy == 0:
		s.cutShort = true
		if s.late || s.outer {
			s.endWithin(0)
		}
		return "killed " + s.oneOf("wrapper", "shepherd")
	}
	return "wait " + s.oneOf("1s", "4s")
}

func (s *simulation) checkAction(a Action) {
	p := s.find(a.Process.PID)
	switch {
	case a.Verb == Release || a.Signal == syscall.SIGCONT:
		s.require(!s.mustPause() || len(s.all) == 0, "%s lets the job run during a pause", describe(a))
	case a.Verb != Send || p == nil || a.Signal == syscall.SIGCHLD:
	case a.Signal == syscall.SIGSTOP:
		parent := s.find(p.Parent)
		s.require(parent == nil || parent.Barred || p.stopped || !parent.runs() && !parent.stopping, "the parent can see %s", describe(a))
	default:
		passedOn := s.cutShort && (p.PID == command || a.Signal != syscall.SIGKILL)
		rest := s.find(command) == nil && s.herd.Rest >= EndRest && (s.cutShort || s.herd.AnyEnd)
		s.require(s.mayKill || passedOn || rest, "nobody has asked for %s", describe(a))
	}
}

func (s *simulation) checkProcesses() {
	tree, over := s.Tree(), s.herd.Over()
	pinned := slices.ContainsFunc(tree, Process.Pins)
	for _, p := range s.all {
		withinReach := slices.Contains(tree, p.Process) && !p.Barred
		s.wasHidden[p.PID] = s.wasHidden[p.PID] || !withinReach
		s.require(withinReach || pinned, "%d is out of reach, and nothing pins the job", p.PID)
		switch {
		case over:
			s.require(s.deadBy == 0 && !s.herd.WaitAll, "the job is over, and %d is left", p.PID)
			s.require(!s.cutShort || s.herd.Rest == LeaveRest || p.Session != reaper, "the job is over, and the worker %d is left", p.PID)
			s.require(!p.seized, "the job is over, and %d is seized", p.PID)
		case !withinReach:
		case s.deadBy != 0 && s.now > s.deadBy+200*time.Millisecond:
			s.require(false, "%d has not been killed", p.PID)
		case s.mustPause():
			beingKilled := s.deadBy != 0 && s.now >= s.deadBy
			s.require(!p.runs() || (pinned || beingKilled) && s.wasHidden[p.PID], "%d runs during a pause", p.PID)
		case !s.mayKill && !s.cutShort && s.find(command) != nil:
			s.require(p.runs() != s.stoppedByUser[p.PID], "%d runs: %v; its user has stopped it: %v", p.PID, p.runs(), s.stoppedByUser[p.PID])
		}
	}
}
