package fsm

import (
	"bytes"
	"encoding/hex"
	"math/rand/v2"
	"testing"
)

// jobScript draws the calls of a few jobs, so that their failures and remedies often meet.
type jobScript struct {
	*rand.Rand
	seq   uint64
	calls []*storyCall
}

func (s *jobScript) newCall() Acquire {
	a := randomCall(s.Rand, int(s.seq))
	a.Record, a.Autounlock, a.Process = s.IntN(4) > 0, true, Process{Host: "h", PID: int32(s.seq)}
	a.Job = Job{Reports: s.IntN(2) == 0, Resumes: s.IntN(5) == 0, Digest: s.Uint64N(3)}
	a.Standby = s.IntN(4) == 0
	if s.IntN(5) == 0 {
		a.Call, a.ImpliedName = Call{}, false
	}
	s.calls = append(s.calls, &storyCall{Acquire: a, ask: Ask{1, s.seq}})
	return a
}

func (s *jobScript) command(m *Machine) Command {
	const recent = 4
	switch {
	case len(s.calls) > recent:
		oldest := s.calls[0]
		s.calls = s.calls[1:]
		return Release{Owner: oldest.Owner, Locks: oldest.Locks, ID: oldest.ID}
	case len(s.calls) == 0 || s.IntN(4) == 0:
		return s.newCall()
	case s.IntN(100) == 0:
		return Dismiss{Selection: Selection{Lock: "a"}}
	}
	c := s.calls[s.IntN(len(s.calls))]
	if h, _ := m.Claim(c.ask); h != nil {
		c.fence = h.Fence
	}
	switch {
	case c.fence == 0:
		report := c.GiveUp(c.ask, Millis(s.IntN(9)))
		report.Lost = c.Call.stated() && s.IntN(2) == 0
		return report
	case s.IntN(4) == 0:
		return ProcessGone{Process: c.Process, Fences: []Fence{c.fence}}
	}
	exits := []Exit{Exited(0), Exited(0), Exited(1), ExitUnknown, ExitDied, ExitSaved, Unstarted(127)}
	return Release{Owner: c.Owner, Locks: c.Locks, Fence: c.fence, Exit: exits[s.IntN(len(exits))]}
}

// entry returns the next entry for a table that is to have the format.
func (s *jobScript) entry(m *Machine, format uint64) Entry {
	s.seq++
	p := Proposal{Command: Tick{}}
	switch {
	case m.format < format:
		p.Command = UseFormat{format}
	case len(m.sessions) == 0:
		p.Command = NodeJoin{Name: "n", Nonce: [16]byte{1}}
	default:
		c, err := ForFormat(s.command(m), format)
		if err == nil {
			p = Proposal{Ask: Ask{1, s.seq}, Floor: s.seq, Command: c}
		}
	}
	return Entry{Now: Millis(s.seq), Unix: aDay + Millis(s.seq), Proposals: []Proposal{p}}
}

// jobLog is like randomLog.
func (old releasedTable) jobLog(t *testing.T, seed int64) (log, replayed []string) {
	s, r := &jobScript{Rand: rand.New(rand.NewPCG(uint64(seed), 0))}, replayer{New()}
	line := "snapshot " + hex.EncodeToString(encode(t, r.table))
	for range 1000 {
		out, err := r.step(line)
		if err != nil {
			t.Fatalf("seed %d: %v", seed, err)
		}
		log, replayed = append(log, line), append(replayed, out)
		line = "entry " + hex.EncodeToString(AppendEntry(nil, s.entry(r.table, old.last)))
	}
	return log, replayed
}

func TestReplicasAgreeOnLedgers(t *testing.T) {
	for seed := range uint64(3) {
		s, leader, follower := &jobScript{Rand: rand.New(rand.NewPCG(seed, 0))}, New(), New()
		for step := range uint64(1000) {
			e := s.entry(leader, min(formatLedger-1+step/300, formatLedger))
			leader.Apply(e)
			follower.Apply(e)
			if step%20 != 0 {
				continue
			}
			follower = restored(t, follower)
			if !bytes.Equal(encode(t, leader), encode(t, follower)) {
				t.Fatalf("seed %d: the tables differ at step %d", seed, step)
			}
		}
	}
}
