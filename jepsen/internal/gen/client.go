package gen

import (
	"math/rand/v2"
	"time"
)

// Action is one step of a client.
type Action struct {
	Locks []int         // numbers of the locks
	Try   bool          // do not wait for the lock
	Read  bool          // only ask for the owner
	Hold  time.Duration // how long to hold the lock
	Pause time.Duration // how long to wait before the action
	Roll  float64       // in [0, 1), for random choices of the workload
}

// Mix sets the probabilities and mean times of a stream's actions.
type Mix struct {
	Locks int           // number of locks
	Names int           // maximum number of locks in one action
	Try   float64       // share of actions that do not wait
	Read  float64       // share of actions that only ask for the owner
	Hold  time.Duration // mean of Action.Hold
	Pause time.Duration // mean of Action.Pause
}

// Stream generates the actions of one client.
type Stream struct {
	rng *rand.Rand
	mix Mix
}

// NewStream returns the stream of one client. All clients pass the seed of the run.
func NewStream(seed uint64, client int, m Mix) *Stream {
	return &Stream{rng: rand.New(rand.NewPCG(seed, 0xc0ffee+uint64(client))), mix: m}
}

// Next returns the next action. The actions depend only on the seed, the client and the mix,
// and not on the results of earlier actions.
func (s *Stream) Next() Action {
	m := s.mix
	a := Action{
		Pause: s.exponential(m.Pause), Hold: s.exponential(m.Hold), Roll: s.rng.Float64(),
		Try: s.rng.Float64() < m.Try, Read: s.rng.Float64() < m.Read,
	}
	n := 1
	if m.Names > 1 {
		n = 1 + s.rng.IntN(min(m.Names, m.Locks))
	}
	a.Locks = s.rng.Perm(m.Locks)[:n]
	return a
}

// exponential returns an exponentially distributed duration of at most five times the mean.
func (s *Stream) exponential(mean time.Duration) time.Duration {
	return time.Duration(min(s.rng.ExpFloat64(), 5) * float64(mean))
}
