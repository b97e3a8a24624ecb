package evidence

import (
	"slices"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/cluster/internal/hosts"
	"github.com/lockerd/lockerd/fsm/jobs"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/conn/tie"
	"github.com/lockerd/lockerd/internal/rules/fact"
)

// In each scene, a process on the host w1 holds the lock with fence 1, and another host waits for that lock.
// The node of w1 has just disconnected, so the power switch knows the host.
func pairScene(t *testing.T) *scene {
	s := newScene(t)
	s.play("connect s1\nconnect w1\nwait 1s\ntake a w1\ntake a s1\nlose w1")
	return s
}

// lifeSources make one source say that something of the holder lives.
var lifeSources = map[string]func(*scene){
	"its node reaches another server": func(s *scene) { s.voices["w1-1"] = hosts.VoiceNode },
	"a holder":                        func(s *scene) { s.voices["w1-1"] = hosts.VoiceHolder },
	"a waiter":                        func(s *scene) { s.voices["w1-1"] = hosts.VoiceWaiter },
	"its node":                        func(s *scene) { s.play("connect w1") },
	"its pidstatd":                    func(s *scene) { s.pidstatd = true },
	"a whole tie":                     func(s *scene) { s.openTie(tie.Whole) },
	"a partial tie":                   func(s *scene) { s.openTie(tie.Partial) },
}

func (s *scene) openTie(c tie.Cover) { s.voices["w1-1"], s.tie.Observation.Open = hosts.VoiceTie, c }

// silenceJudges end a hold because its host is silent.
var silenceJudges = map[string]func(*scene){
	"forget":              func(s *scene) { s.play("wait 30s\nforget w1") },
	"forget --silent-for": func(s *scene) { s.play("wait 30s\nforget-silent 20s") },
	"the power switch":    func(s *scene) { s.play("switch\nwait 60s") },
}

// deathJudges end a hold because one process has ended.
var deathJudges = map[string]func(*scene){
	"DEAD_PID or pidstatd": func(s *scene) { s.reportDeath(false) },
	"a pidfd":              func(s *scene) { s.reportDeath(true) },
	"a later boot":         func(s *scene) { s.play("wait 10s\nconnect w1/2\nwait 30s") }, // it may be a clone
	"the close of a tie": func(s *scene) {
		s.tie.Observation.Closed, s.tie.Observation.Grace = tie.Whole, RoundEvery
		s.play("wait 30s")
	},
}

func (s *scene) reportDeath(byNode bool) {
	h := s.table.Hold(1)
	spared := s.step(DeathReported{ByNode: byNode, Holds: []*schema.Hold{h}, Reports: map[schema.Fence]TieReport{1: s.tie}}).Spared
	if !slices.Contains(spared, h.Fence) {
		s.apply(schema.Ask{}, schema.ProcessGone{Process: h.Process, Fences: []schema.Fence{h.Fence}})
	}
}

func TestEachJudgeFreesALockByItself(t *testing.T) {
	for _, judges := range []map[string]func(*scene){silenceJudges, deathJudges} {
		for name, judge := range judges {
			s := pairScene(t)
			judge(s)
			if s.table.Hold(1) != nil {
				t.Errorf("%s has not ended the hold:\n%s", name, &s.out)
			}
		}
	}
}

func TestSilenceNeverOverrulesASignOfLife(t *testing.T) {
	for sourceName, source := range lifeSources {
		for judgeName, judge := range silenceJudges {
			s := pairScene(t)
			source(s)
			judge(s)
			record := s.table.Hosts().Find(originOf("w1"))
			if s.table.Hold(1) == nil || record.State == schema.HostSilent {
				t.Errorf("%s has overruled %s:\n%s", judgeName, sourceName, &s.out)
			}
		}
	}
}

// Of the sources of life, only a tie speaks for the holder's own processes. The others speak for its host.
func TestTheEndOfOneProcessNeverOverrulesATie(t *testing.T) {
	for _, sourceName := range []string{"a whole tie", "a partial tie"} {
		for judgeName, judge := range deathJudges {
			s := pairScene(t)
			lifeSources[sourceName](s)
			judge(s)
			if s.table.Hold(1) == nil {
				t.Errorf("%s has overruled %s:\n%s", judgeName, sourceName, &s.out)
			}
		}
	}
}

func TestOnlyANodeOrARebootEndsAHoldWithPendingWrites(t *testing.T) {
	for name, judge := range deathJudges {
		s := pairScene(t)
		s.apply(schema.Ask{}, schema.NoteWarning{Owner: s.table.Hold(1).Owner, Fence: 1, Turn: 1, Text: fact.FilesText(fact.Writes{}), Writes: &fact.Writes{Kind: fact.WritesNamed}})
		judge(s)
		h, mayEnd := s.table.Hold(1), name == "a pidfd" || name == "a later boot"
		if (h == nil) != mayEnd || h != nil && !strings.Contains(h.Unsure(), "for two minutes, and run sync") {
			t.Errorf("%s: got the hold %+v\n%s", name, h, &s.out)
		}
		if h != nil && (h.GoneAt() != 0) != (name == "the close of a tie") {
			t.Errorf("%s: a waiter may sync from %d on, but only ties prove the end of all processes", name, h.GoneAt())
		}
	}
}

func TestAReportedDeathFreesNothingWhileAChildMayLive(t *testing.T) {
	for name, c := range map[string]struct {
		observations []tie.Observation // one after the other, without the holder's connection
		freed        bool
	}{
		"no ties":                     {[]tie.Observation{{}}, true},
		"all processes have ended":    {[]tie.Observation{{Open: tie.Whole}, {Closed: tie.Whole, Grace: sleepFor}}, true},
		"a child lacks the ties":      {[]tie.Observation{{Closed: tie.Partial}}, false},
		"a child has lost its ties":   {[]tie.Observation{{Open: tie.Whole}, {}}, false},
		"a child has one of its ties": {[]tie.Observation{{Open: tie.Whole, Closed: tie.Whole}}, false},
	} {
		s := pairScene(t)
		for _, observation := range c.observations {
			s.tie.Observation = observation
			s.play("wait 10s\nelect\nwait 1s")
		}
		s.reportDeath(false)
		if freed := s.table.Hold(1) == nil; freed != c.freed {
			t.Errorf("%s: the lock is freed: %v\n%s", name, freed, &s.out)
		}
	}
}

// Such a holder leaves no status, whoever has noticed its end.
func TestTheDeathOfANamedHolderIsAFailure(t *testing.T) {
	for name, judge := range deathJudges {
		s := newScene(t)
		s.play("connect s1\nconnect w1\nwait 1s\ntake a w1 named\ntake a s1\nlose w1")
		judge(s)
		failed := slices.ContainsFunc(s.table.Results("a"), func(j *jobs.Result) bool { return j.Failure != nil })
		if s.table.Hold(1) != nil || !failed {
			t.Errorf("%s: failed is %v\n%s", name, failed, &s.out)
		}
	}
}
