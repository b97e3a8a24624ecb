package locker

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/lockerd/lockerd/internal/rules/request"
	"github.com/lockerd/lockerd/transport"
)

// Amount is the part of one pool that a request takes.
type Amount struct {
	Take  uint32 // the number of slots; 0 means one
	Slots uint32 // the count of the pool, as in Options.Slots; may be 0 with a stored count
}

// SlotsOf returns the numbers of the grant's slots in one of its locks.
func (g Grant) SlotsOf(lock string) []uint32 {
	return slices.Clone(request.NumbersOf(g.Slots, g.Takes, g.Locks, lock))
}

// SlotsOf returns the numbers of the reservation's slots in one of its locks.
func (r Reservation) SlotsOf(lock string) []uint32 {
	return Grant{Locks: r.Locks, Slots: r.Slots, Takes: r.Takes}.SlotsOf(lock)
}

// AddPools makes the pools of Amounts part of Locks.
func (o *Options) AddPools() {
	o.Amounts = maps.Clone(o.Amounts)
	for _, name := range slices.Sorted(maps.Keys(o.Amounts)) {
		o.All = true
		if !slices.Contains(o.Locks, name) {
			o.Locks = append(slices.Clip(o.Locks), name)
		}
	}
}

// amounts returns Amounts for the wire.
func (o *Options) amounts() (list []transport.Amount) {
	if len(o.Amounts) == 0 {
		return nil // sorting the keys would allocate, for every request
	}
	for _, name := range slices.Sorted(maps.Keys(o.Amounts)) {
		list = append(list, transport.Amount{Lock: name, Take: max(1, o.Amounts[name].Take), Count: o.Amounts[name].Slots})
	}
	return list
}

// CheckTerms returns an error if the request exceeds a limit, or if two of its options exclude each other.
// [New] makes this check too, but also reads the configuration.
func (o Options) CheckTerms() error {
	if o.Guests && o.Divide != 0 {
		return errors.New("the options Guests and Divide exclude each other: use the Ticket of the outer hold")
	}
	o.AddPools()
	names := slices.Compact(slices.Sorted(slices.Values(o.Locks)))
	t := request.Terms{
		Locks: max(1, len(names)), All: o.All, Shared: o.Shared, Try: o.Try, Slots: o.Slots, Take: o.Take,
		Priority: int(o.Priority), Inside: len(o.Inside), Newest: o.Newest || o.Replace, Replace: o.Replace, Retry: o.Retry,
		Guest: o.Ticket != "" || o.Divide != 0, Guests: o.Guests,
		Once: millis(o.Once), Notice: millis(min(o.Notice, transport.MaxNotice)), Lease: millis(o.Lease), Failover: millis(o.Failover),
		PreemptAfter: millis(o.PreemptAfter), Movable: o.Movable, Seniority: millis(o.Seniority),
	}
	if len(o.Amounts) > 0 {
		t.Amounts = make([]request.Amount, len(names))
		for _, a := range o.amounts() {
			t.Amounts[slices.Index(names, a.Lock)] = request.Amount{Take: a.Take, Count: a.Count}
		}
	}
	return cmp.Or(t.CheckForClient(), o.Job.check())
}

// millis rounds up, as a server does.
func millis(d time.Duration) uint64 {
	return (uint64(max(d, 0)) + uint64(time.Millisecond) - 1) / uint64(time.Millisecond)
}

// CheckPositive returns an error that names the option if v is not above 0.
func CheckPositive[T uint32 | time.Duration](option string, v T) error {
	if v <= 0 {
		return fmt.Errorf("%s(%v): the value must be above 0", option, v)
	}
	return nil
}

// DefaultNotice is as long as a command of lockersh has to end.
const DefaultNotice = 20 * time.Second

// TryPatience lets a request with Try outlast the restart of a server.
const TryPatience = 5 * time.Second
