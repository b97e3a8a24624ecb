package fsm

import (
	"hash/maphash"
	"iter"
	"math/bits"
)

// index is a map for values that contain their keys. Each hold is in three of them, and Go's map would
// need twice the memory, because it stores the keys again. The key of a value must not change while the
// value is in the index.
//
// It is a hash table with linear probing. As in Go's map, the seed is random, so that nobody can choose
// lock names that collide. The seed decides only the order of [index.unordered].
type index[K comparable, V any] struct {
	keyOf  func(*V) K
	seed   maphash.Seed
	hashes []uint32 // 0 in a free slot; the length is 0 or a power of two
	values []*V
	n      int
}

func newIndex[K comparable, V any](keyOf func(*V) K) index[K, V] {
	return index[K, V]{keyOf: keyOf, seed: maphash.MakeSeed()}
}

// hash never returns 0.
func (x *index[K, V]) hash(key K) uint32 { return uint32(maphash.Comparable(x.seed, key)) | 1<<31 }

// slot returns the slot that has the key, or else the free slot that would get it.
func (x *index[K, V]) slot(key K, hash uint32) uint32 {
	mask := uint32(len(x.hashes) - 1)
	for i := hash & mask; ; i = (i + 1) & mask {
		if x.hashes[i] == 0 || x.hashes[i] == hash && x.keyOf(x.values[i]) == key {
			return i
		}
	}
}

// get returns nil if no value has the key.
func (x *index[K, V]) get(key K) *V {
	if x.n == 0 {
		return nil
	}
	return x.values[x.slot(key, x.hash(key))]
}

// put adds a value under its key, or replaces the one that is there.
func (x *index[K, V]) put(key K, v *V) {
	x.reserve(x.n + 1)
	hash := x.hash(key)
	i := x.slot(key, hash)
	if x.hashes[i] == 0 {
		x.n++
	}
	x.hashes[i], x.values[i] = hash, v
}

// delete does nothing if no value has the key.
func (x *index[K, V]) delete(key K) {
	if x.n == 0 {
		return
	}
	gap := x.slot(key, x.hash(key))
	if x.hashes[gap] == 0 {
		return
	}
	// A search ends at a free slot. So a later value moves into the gap if its search passes the gap.
	mask := uint32(len(x.hashes) - 1)
	for i := (gap + 1) & mask; x.hashes[i] != 0; i = (i + 1) & mask {
		if (i-x.hashes[i])&mask >= (i-gap)&mask {
			x.hashes[gap], x.values[gap] = x.hashes[i], x.values[i]
			gap = i
		}
	}
	x.hashes[gap], x.values[gap] = 0, nil
	x.n--
}

// reserve makes room for n values. A fifth of the slots stays free, which keeps the searches short.
func (x *index[K, V]) reserve(n int) {
	needed := n + n/4 + 1
	if needed <= len(x.hashes) {
		return
	}
	size := 1 << bits.Len(uint(needed-1))
	hashes, values, mask := make([]uint32, size), make([]*V, size), uint32(size-1)
	for from, hash := range x.hashes {
		if hash == 0 {
			continue
		}
		to := hash & mask
		for hashes[to] != 0 {
			to = (to + 1) & mask
		}
		hashes[to], values[to] = hash, x.values[from]
	}
	x.hashes, x.values = hashes, values
}

// unordered yields all values. Their order differs between replicas, so the caller must sort them.
func (x *index[K, V]) unordered() iter.Seq[*V] {
	return func(yield func(*V) bool) {
		for _, v := range x.values {
			if v == nil {
				continue
			}
			more := yield(v)
			if !more {
				return
			}
		}
	}
}
