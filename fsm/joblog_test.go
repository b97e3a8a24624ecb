package fsm

import (
	"bytes"
	"encoding/hex"
	"math/rand/v2"
	"testing"

	"github.com/lockerd/lockerd/fsm/schema"
)

// jobScript draws the calls of a few jobs, so that their failures and remedies often meet.
type jobScript struct {
	*rand.Rand
	seq   uint64
	calls []*storyCall
}

func (s *jobScript) newCall() schema.Acquire {
	a := randomCall(s.Rand, int(s.seq))
	a.Record, a.Autounlock, a.Process = s.IntN(4) > 0, true, schema.Process{Host: "h", PID: int32(s.seq)}
	a.Job = schema.Job{Reports: s.IntN(2) == 0, Resumes: s.IntN(5) == 0, Digest: s.Uint64N(3)}
	a.Standby = s.IntN(4) == 0
	if s.IntN(5) == 0 {
		a.Call, a.ImpliedName = schema.Call{}, false
	}
	s.calls = append(s.calls, &storyCall{Acquire: a, ask: schema.Ask{Node: 1, Seq: s.seq}})
	return a
}

func (s *jobScript) command(m *Machine) schema.Command {
	const recent = 4
	switch {
	case len(s.calls) > recent:
		oldest := s.calls[0]
		s.calls = s.calls[1:]
		return schema.Release{Owner: oldest.Owner, Locks: oldest.Locks, ID: oldest.ID}
	case len(s.calls) == 0 || s.IntN(4) == 0:
		return s.newCall()
	case s.IntN(100) == 0:
		return schema.Dismiss{Selection: schema.Selection{Lock: "a"}}
	}
	c := s.calls[s.IntN(len(s.calls))]
	if h, _ := m.Claim(c.ask); h != nil {
		c.fence = h.Fence
	}
	switch {
	case c.fence == 0:
		report := c.GiveUp(c.ask, schema.Millis(s.IntN(9)))
		report.Lost = c.Call.Stated() && s.IntN(2) == 0
		return report
	case s.IntN(4) == 0:
		return schema.ProcessGone{Process: c.Process, Fences: []schema.Fence{c.fence}}
	}
	exits := []schema.Exit{schema.Exited(0), schema.Exited(0), schema.Exited(1), schema.ExitUnknown, schema.ExitDied, schema.ExitSaved, schema.Unstarted(127)}
	return schema.Release{Owner: c.Owner, Locks: c.Locks, Fence: c.fence, Exit: exits[s.IntN(len(exits))]}
}

// entry returns the next entry for a table that is to have the format.
func (s *jobScript) entry(m *Machine, format uint64) schema.Entry {
	s.seq++
	p := schema.Proposal{Command: schema.Tick{}}
	switch {
	case m.format < format:
		p.Command = schema.UseFormat{Format: format}
	case len(m.sessions) == 0:
		p.Command = schema.NodeJoin{Name: "n", Nonce: [16]byte{1}}
	default:
		c, err := schema.ForFormat(s.command(m), format)
		if err == nil {
			p = schema.Proposal{Ask: schema.Ask{Node: 1, Seq: s.seq}, Floor: s.seq, Command: c}
		}
	}
	return schema.Entry{Now: schema.Millis(s.seq), Unix: aDay + schema.Millis(s.seq), Proposals: []schema.Proposal{p}}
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
		line = "entry " + hex.EncodeToString(schema.AppendEntry(nil, s.entry(r.table, old.last)))
	}
	return log, replayed
}

func TestReplicasAgreeOnLedgers(t *testing.T) {
	for seed := range uint64(3) {
		s, leader, follower := &jobScript{Rand: rand.New(rand.NewPCG(seed, 0))}, New(), New()
		for step := range uint64(1000) {
			e := s.entry(leader, min(schema.FormatLedger-1+step/300, schema.FormatLedger))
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
