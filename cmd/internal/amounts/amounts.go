// Package amounts reads the options --take and --slots, whose values are N or NAME=N.
package amounts

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/pflag"

	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/transport"
)

// Flags collects the values of both options.
type Flags struct {
	take, slots option
	pools       []string // in the order of the command line
}

type option struct {
	pools *[]string
	bare  []uint32
	named map[string]uint32
}

// Take returns the option --take.
func (f *Flags) Take() pflag.Value { f.take.pools = &f.pools; return &f.take }

// Slots returns the option --slots.
func (f *Flags) Slots() pflag.Value { f.slots.pools = &f.pools; return &f.slots }

// DropSlots forgets the values of --slots that have no name.
func (f *Flags) DropSlots() { f.slots.bare = nil }

// last returns the value without a name that counts, or 0.
func (o *option) last() uint32 {
	if len(o.bare) == 0 {
		return 0
	}
	return o.bare[len(o.bare)-1]
}

func (o *option) Type() string { return "amount" }

func (o *option) String() string {
	if len(o.named) > 0 {
		return fmt.Sprint(o.named)
	}
	return fmt.Sprint(o.last())
}

func (o *option) Set(text string) error {
	at := strings.LastIndexByte(text, '=')
	name := strings.TrimSpace(text[:max(at, 0)])
	n, err := strconv.ParseUint(strings.TrimPrefix(strings.TrimSpace(text[at+1:]), "+"), 10, 32)
	switch {
	case err != nil:
		return errors.New("wants a whole number, 0 or more, or NAME=NUMBER")
	case at < 0:
		o.bare = append(o.bare, uint32(n))
		return nil
	case name == "":
		return errors.New("the name is empty; is a variable not set?")
	case strings.Contains(name, "=") && strings.ContainsAny(name, ",: "):
		return errors.New("wants one pool: repeat the option for each")
	case n == 0:
		return errors.New("the number must be 1 or more")
	case o.named[name] != 0 && o.named[name] != uint32(n):
		return fmt.Errorf("%s already has the number %d", transport.Excerpt(name), o.named[name])
	case o.named == nil:
		o.named = make(map[string]uint32)
	}
	o.named[name] = uint32(n)
	if !slices.Contains(*o.pools, name) {
		*o.pools = append(*o.pools, name)
	}
	return nil
}

// checkRepetition refuses values without a name that differ, because the last would count for every lock.
func (o *option) checkRepetition(flag string) error {
	if !slices.ContainsFunc(o.bare, func(n uint32) bool { return n != 0 && n != o.last() }) {
		return nil
	}
	return fmt.Errorf("%[1]s has different numbers: for one number for every lock, give it once; for a number for each pool, write %[1]s NAME=N", flag)
}

// Apply puts the values into options that already have Locks and All.
func (f *Flags) Apply(o *locker.Options) error {
	o.Take, o.Slots = f.take.last(), f.slots.last()
	switch {
	case len(f.take.bare) > 0 && o.Take == 0:
		return errors.New("--take: the number must be 1 or more")
	case len(f.slots.bare) > 0 && o.Slots == 0:
		return errors.New("--slots 0 leaves no slot to take: give 1 or more, or leave the option out to take the whole lock, or to use a stored count")
	case len(f.pools) == 0:
		return cmp.Or(f.take.checkRepetition("--take"), f.slots.checkRepetition("--slots"))
	}
	whole := slices.DeleteFunc(slices.Clone(o.Locks), func(name string) bool { return slices.Contains(f.pools, name) })
	if len(o.Locks) > 1 && !o.All {
		return errors.New("a request with NAME=N takes all its locks, not any one of them: if you want that, add --all")
	}
	o.Locks, o.All, o.Amounts = slices.Concat(f.pools, whole), true, make(map[string]locker.Amount)
	for _, name := range f.pools {
		o.Amounts[name] = locker.Amount{Take: f.take.named[name], Slots: f.slots.named[name]}
	}
	return nil
}
