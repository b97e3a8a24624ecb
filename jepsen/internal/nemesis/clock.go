package nemesis

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"time"

	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/jepsen/internal/db"
)

var errNoClock = errors.New("the nodes were built without adjustable clocks")

// setClocks sets the clocks of nodes: the rate of the monotonic clock, and the offset of the
// wall clock. The returned function resets them.
func (e *Env) setClocks(nodes []*db.Node, rate float64, offset time.Duration) (string, func() error, error) {
	if !e.Clocks {
		return "", nil, errNoClock
	}
	heal := func() error { return each(nodes, func(n *db.Node) error { return n.SetClock(1, 0) }) }
	err := each(nodes, func(n *db.Node) error { return n.SetClock(rate, offset) })
	return fmt.Sprintf("%s: rate %.2f, offset %v", namesOf(nodes), rate, offset), heal, err
}

// clockJump moves the wall clocks of nodes forward or back. The jump is between a second and a year.
func clockJump(ctx context.Context, e *Env, rng *rand.Rand) (string, func() error, error) {
	const year = 365 * 24 * 3600
	jump := time.Duration(math.Pow(year, rng.Float64()) * float64(time.Second)).Round(time.Second)
	if rng.IntN(2) == 0 {
		jump = -jump
	}
	return e.setClocks(e.pickNodes(ctx, rng), 1, jump)
}

// strobe moves the wall clocks of nodes back and forth, 3 to 20 times a second. The size of the
// jumps is between 4 ms and about four minutes.
func strobe(ctx context.Context, e *Env, rng *rand.Rand) (string, func() error, error) {
	some := e.pickNodes(ctx, rng)
	far := time.Duration(4 * math.Pow(65536, rng.Float64()) * float64(time.Millisecond)).Round(time.Millisecond)
	every := time.Duration(50+rng.IntN(250)) * time.Millisecond
	did, back, err := e.setClocks(some, 1, far)
	if err != nil {
		return "", back, err
	}
	untilHealed, stop := context.WithCancel(context.Background())
	moved := make(chan error, 1)
	go func() {
		var err error
		for there := true; err == nil && ctxtime.Sleep(untilHealed, every) == nil; {
			there = !there
			to := time.Duration(0)
			if there {
				to = far
			}
			err = each(some, func(n *db.Node) error { return n.SetClock(1, to) })
		}
		moved <- err
	}()
	heal := func() error { stop(); return errors.Join(<-moved, back()) }
	return fmt.Sprintf("%s, back and forth every %v", did, every), heal, nil
}

// Fastest is the highest rate of a clock under the fault clockrate. The lowest rate is
// 1/Fastest.
const Fastest = 4

// clockRate makes the monotonic clocks of nodes run at a quarter to four times the normal rate.
func clockRate(ctx context.Context, e *Env, rng *rand.Rand) (string, func() error, error) {
	return e.setClocks(e.pickNodes(ctx, rng), math.Pow(Fastest, 2*rng.Float64()-1), 0)
}

// slowLeader disconnects the leader from the other nodes, but not from its clients. At the same
// time its clock runs slowly, and the clocks of the others run fast. So the old leader still
// believes that it leads, long after the others have elected a new one.
func slowLeader(ctx context.Context, e *Env, rng *rand.Rand) (string, func() error, error) {
	lead := e.leader(ctx, rng)
	others := e.allBut(lead)
	did, resetLeader, err := e.setClocks([]*db.Node{lead}, 1.0/Fastest, 0)
	if err != nil {
		return did, resetLeader, err
	}
	heal := func() error { return errors.Join(resetLeader(), e.healNetwork()) }
	if err := e.separate([]*db.Node{lead}, others); err != nil {
		return did, heal, err
	}
	didOthers, resetOthers, err := e.setClocks(others, Fastest, 0)
	heal = func() error { return errors.Join(resetLeader(), resetOthers(), e.healNetwork()) }
	return "leader " + did + "; " + didOthers, heal, err
}
