package amounts

import (
	"slices"
	"testing"

	"github.com/lockerd/lockerd/internal/holding/locker"
)

func FuzzEveryAmountHasItsLock(f *testing.F) {
	for _, text := range []string{"2", "gpu=2", " gpu = 02\r", "a=b=1", "=1", "a=0", "a=1,b=2", "a=4294967296", "dir=1"} {
		f.Add(text, "gpu=8")
	}
	f.Fuzz(func(t *testing.T, take, slots string) {
		var flags Flags
		_, _ = flags.Take().Set(take), flags.Slots().Set(slots) // a bad value must leave no trace
		o := locker.Options{Locks: []string{"dir"}}
		_ = flags.Apply(&o)
		for name, a := range o.Amounts {
			if name == "" || a == (locker.Amount{}) || !o.All || !slices.Contains(o.Locks, name) || !slices.Contains(o.Locks, "dir") {
				t.Errorf("got %v of %q", o.Amounts, o.Locks)
			}
		}
	})
}
