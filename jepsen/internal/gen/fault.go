package gen

import (
	"math/rand/v2"
	"slices"
	"time"
)

// Fault is one entry of a schedule.
type Fault struct {
	At   time.Duration `json:"at"`  // since the start of the workload
	For  time.Duration `json:"for"` // time until it is healed
	Kind string        `json:"kind"`
	Seed uint64        `json:"seed"` // for the random choices of the fault
}

// Rhythm sets the pace of a schedule. Faults alternate with pauses. A fault lasts between Shortest
// and Longest, a pause between ShortestPause and LongestPause.
type Rhythm struct {
	Shortest      time.Duration `json:"shortest"`
	Longest       time.Duration `json:"longest"`
	ShortestPause time.Duration `json:"shortest_pause"`
	LongestPause  time.Duration `json:"longest_pause"`
	// If Whole is set, every kind of fault occurs at least once. If the run is too short for
	// that, Schedule shortens the faults and pauses.
	Whole bool `json:"whole,omitempty"`
}

// within scales r down so that n faults with their pauses certainly fit into total. It returns r
// unchanged if they fit anyway, or if Whole is not set.
func (r Rhythm) within(total time.Duration, n int) Rhythm {
	need := time.Duration(n)*(r.Longest+r.LongestPause) + r.LongestPause
	if !r.Whole || need <= total {
		return r
	}
	share := float64(total) / float64(need)
	for _, d := range []*time.Duration{&r.Shortest, &r.Longest, &r.ShortestPause, &r.LongestPause} {
		*d = time.Duration(float64(*d) * share)
	}
	return r
}

// DefaultRhythm has a fault about every five seconds. After the loss of a host, a cluster needs
// up to two seconds to elect a leader. So an election fits into the longest faults, and the
// cluster works for some time in the longest pauses.
var DefaultRhythm = Rhythm{
	Shortest: 300 * time.Millisecond, Longest: 5 * time.Second,
	ShortestPause: 500 * time.Millisecond, LongestPause: 4 * time.Second,
}

// Brisk is the rhythm for short runs: a fault about every three seconds.
var Brisk = Rhythm{
	Shortest: 300 * time.Millisecond, Longest: 3 * time.Second,
	ShortestPause: 500 * time.Millisecond, LongestPause: 2 * time.Second,
	Whole: true,
}

// Outages returns a rhythm whose faults end shortly before or well after a failover time. A run
// that is too short for the longest of them gets one fault, for most of its time.
func Outages(failover, total time.Duration) Rhythm {
	r := Rhythm{Shortest: failover / 2, Longest: failover * 5 / 2, ShortestPause: 3 * time.Second, LongestPause: 8 * time.Second}
	if total <= r.LongestPause+r.Longest {
		return Rhythm{Shortest: total * 4 / 5, Longest: total * 4 / 5, ShortestPause: total / 6, LongestPause: total / 6}
	}
	return r
}

// Schedule plans faults of the given kinds, one after the other, that all end within total. The
// schedule consists of rounds. Each round has every kind once, in a random order, and the last
// round may be incomplete.
func Schedule(seed uint64, kinds []string, total time.Duration, r Rhythm) []Fault {
	if len(kinds) == 0 {
		return nil
	}
	rng := rand.New(rand.NewPCG(seed, 0xfa))
	r = r.within(total, len(kinds))
	var faults []Fault
	var deck []string
	for at := between(rng, r.ShortestPause, r.LongestPause); ; {
		if len(deck) == 0 {
			deck = slices.Clone(kinds)
			rng.Shuffle(len(deck), func(i, j int) { deck[i], deck[j] = deck[j], deck[i] })
		}
		f := Fault{At: at, For: between(rng, r.Shortest, r.Longest), Kind: deck[0], Seed: rng.Uint64()}
		deck = deck[1:]
		if f.At+f.For >= total {
			return faults
		}
		faults = append(faults, f)
		at += f.For + between(rng, r.ShortestPause, r.LongestPause)
	}
}

func between(rng *rand.Rand, a, b time.Duration) time.Duration {
	if b <= a {
		return a
	}
	return a + time.Duration(rng.Int64N(int64(b-a)))
}
