// Package votes decides which server gets a vote, loses it, or is removed. It is pure: the leader asks
// the servers once in each [Round], and makes the changes that [Plan.Next] returns, one at a time.
//
// Without [Plan.ReplaceAfter], every learner gets its vote when it is ready, and the rest is the operator's
// job. With it, these are the invariants:
//   - No change lowers the number of servers that the cluster can lose.
//   - While a voter does not answer, no change raises the majority. So the death of a new server leaves
//     the cluster no worse off than if that server had never come.
//   - A server is removed only after it has been silent for the whole time, and only if it has a replacement.
//     If the replacement has its address, the time in which only gossip heard it counts too.
package votes

import (
	"slices"
	"time"
)

const (
	// Round is the least time between two calls of [Plan.Observe]. Times are counted in rounds. Unlike a
	// clock, that count stops while the leader is paused, and so observes nothing.
	Round = time.Second

	// Steady is how long a new server must answer before it counts. An unstable server with a vote would
	// only make a majority harder to reach.
	Steady = 5 * time.Second
)

// Server is a server in Raft's configuration, as the leader has seen it in one round.
type Server struct {
	ID      string
	Voter   bool
	Leaving bool // its removal has begun

	Answered  bool // it has answered the leader's question, and its disk works; a voter also gets the log
	CaughtUp  bool // it stores what the leader's log had one round ago
	Connected bool // it has a connection to the leader
	Heard     bool // gossip lists it
	Displaced bool // a new server has its address, and has answered
}

// isSilent reports whether every sign of life is missing. A server that other nodes still hear is only
// cut off from the leader.
func (s Server) isSilent() bool { return !s.Answered && !s.Connected && !s.Heard }

// Action is a kind of change.
type Action int

// These are the actions.
const (
	None Action = iota
	GiveVote
	TakeVote
	Remove
)

// Change is one change of Raft's configuration.
type Change struct {
	Action Action
	ID     string
}

// streak counts for how many rounds in a row something has been true of a server.
type streak int

func (s streak) next(holds bool) streak {
	if !holds {
		return 0
	}
	return s + 1
}

func (s streak) lasted(d time.Duration) bool { return s > 0 && time.Duration(s-1)*Round >= d }

// tracked is a server with its past.
type tracked struct {
	Server
	answering, unreached, silent, displaced streak
}

// isReady reports whether the server is a learner that could vote.
func (s tracked) isReady() bool {
	return !s.Voter && !s.Leaving && s.CaughtUp && s.answering.lasted(Steady)
}

// isGone reports whether the server has been silent for the time d, and needs a decision.
func (s tracked) isGone(d time.Duration) bool { return s.silent.lasted(d) && !s.Leaving }

// Plan is what one leader knows of the servers. Each leader begins with a Plan that has observed nothing.
// Its methods return a new Plan, and leave the old one as it was.
type Plan struct {
	ReplaceAfter time.Duration // 0 means that only an operator takes a vote or removes a server
	Voters       int           // the number of voters that ReplaceAfter keeps

	servers []tracked // the one that has been silent longest comes first
}

// Observe returns the plan after one more round.
func (p Plan) Observe(servers []Server) Plan {
	next := make([]tracked, len(servers))
	for i, s := range servers {
		was, _ := p.first(func(t tracked) bool { return t.ID == s.ID })
		next[i] = tracked{
			Server:    s,
			answering: was.answering.next(s.Answered),
			unreached: was.unreached.next(!s.Answered && !s.Connected),
			silent:    was.silent.next(s.isSilent()),
			displaced: was.displaced.next(s.Displaced),
		}
	}
	slices.SortStableFunc(next, func(a, b tracked) int { return int(b.silent - a.silent) })
	p.servers = next
	return p
}

// After returns the plan after the change c was committed.
func (p Plan) After(c Change) Plan {
	i := slices.IndexFunc(p.servers, func(s tracked) bool { return s.ID == c.ID })
	p.servers = slices.Clone(p.servers)
	if c.Action == Remove {
		p.servers = slices.Delete(p.servers, i, i+1)
	} else {
		p.servers[i].Voter = c.Action == GiveVote
	}
	return p
}

// Next returns the change to make now. Its Action is None if there is none.
func (p Plan) Next() Change {
	voters := p.count(func(s tracked) bool { return s.Voter })
	answering := p.count(func(s tracked) bool { return s.Voter && s.Answered })
	if answering < Majority(voters) {
		return Change{}
	}
	newcomer, hasNewcomer := p.first(tracked.isReady)
	voteIsSafe := answering == voters || Majority(voters+1) == Majority(voters)
	if hasNewcomer && (voteIsSafe || p.ReplaceAfter == 0) {
		return Change{GiveVote, newcomer.ID}
	}
	if p.ReplaceAfter == 0 {
		return Change{}
	}
	staying := p.count(func(s tracked) bool { return s.Voter && !s.Leaving })
	for _, s := range p.servers {
		// The time runs from the leader's last contact, because an autoscaler cannot know how long gossip needs.
		timeIsUp := s.isGone(0) && s.unreached.lasted(p.ReplaceAfter)
		switch {
		case timeIsUp && s.displaced.lasted(Steady):
			// Raft allows each address only once, so this new server can get the log only after the removal.
			return Change{Remove, s.ID}
		case s.Voter && timeIsUp && hasNewcomer:
			return Change{TakeVote, s.ID}
		case s.Voter && s.isGone(0) && staying > p.Voters:
			// Its replacement votes already. If the server returns in time, it gets its vote back.
			return Change{TakeVote, s.ID}
		case !s.Voter && s.isGone(p.ReplaceAfter) && staying >= p.Voters:
			return Change{Remove, s.ID}
		}
	}
	return Change{}
}

// Majority returns how many of the voters must agree.
func Majority(voters int) int { return voters/2 + 1 }

func (p Plan) first(wanted func(tracked) bool) (tracked, bool) {
	i := slices.IndexFunc(p.servers, wanted)
	if i < 0 {
		return tracked{}, false
	}
	return p.servers[i], true
}

func (p Plan) count(wanted func(tracked) bool) (n int) {
	for _, s := range p.servers {
		if wanted(s) {
			n++
		}
	}
	return n
}
