package request

import "slices"

// Part returns the slot numbers that a hold of so many locks has in lock i. numbers has those of all its
// locks, in order. takes says how many belong to each lock; without it, all have the same amount. Part
// returns nil if the lists do not fit together.
func Part(numbers, takes []uint32, locks, i int) []uint32 {
	if i < 0 || i >= locks || len(takes) != 0 && len(takes) != locks {
		return nil
	}
	n := uint64(len(numbers) / locks)
	from := uint64(i) * n
	if len(takes) != 0 {
		from, n = 0, uint64(takes[i])
		for _, take := range takes[:i] {
			from += uint64(take)
		}
	}
	if n == 0 || from+n > uint64(len(numbers)) {
		return nil
	}
	return numbers[from : from+n : from+n]
}

// NumbersOf is [Part] for the lock with this name.
func NumbersOf(numbers, takes []uint32, locks []string, name string) []uint32 {
	return Part(numbers, takes, len(locks), slices.Index(locks, name))
}
