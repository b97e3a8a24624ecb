package pidprobe

import (
	"hash/maphash"
	"net/netip"
	"sync"
	"time"
)

const (
	limitSets = 1024 // a power of two
	limitWays = 4    // slots in each set
)

// limiter limits the questions per second, in total and from each source address. It uses token
// buckets. A bucket holds the tokens of a tenth of a second, but at least 64 tokens.
//
// The limiter remembers a fixed number of sources. The hash of an address selects a set of
// limitWays slots. A new source evicts the least recently used source of that set. If the
// evicted source asks again, it starts with a full bucket. (Source addresses can be forged, so
// only the total limit is reliable.)
type limiter struct {
	rate, sourceRate float64 // questions per second; 0 or less means no limit

	mu      sync.Mutex
	seed    maphash.Seed
	total   bucket
	sources [limitSets][limitWays]limitSource
}

type limitSource struct {
	address sourceKey
	bucket
}

// sourceKey is an IPv4 address, or the first 64 bits of an IPv6 address: a host can choose the
// other 64 bits freely.
type sourceKey [8]byte

func sourceOf(addr netip.Addr) (key sourceKey) {
	if addr = addr.Unmap(); addr.Is4() {
		v4 := addr.As4()
		copy(key[4:], v4[:])
		return key
	}
	v6 := addr.As16()
	return sourceKey(v6[:8])
}

// bucket is a token bucket. Its fields are the number of tokens, and the time when they were
// last counted. The zero value is a bucket that was empty at time 0. Time 0 is long ago (see
// limiter.allow), so such a bucket is full at its first use.
type bucket struct {
	tokens float64
	at     time.Duration
}

func newLimiter(rate, sourceRate int) *limiter {
	return &limiter{rate: float64(rate), sourceRate: float64(sourceRate), seed: maphash.MakeSeed()}
}

// allow reports whether a question may be answered. now is the time since a fixed moment. That
// moment must be long ago, so that an unused bucket is full.
func (l *limiter) allow(now time.Duration, from sourceKey) bool {
	if l.rate <= 0 && l.sourceRate <= 0 {
		return true
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return (l.sourceRate <= 0 || l.source(from).take(now, l.sourceRate)) &&
		(l.rate <= 0 || l.total.take(now, l.rate))
}

// source finds the bucket of an address.
func (l *limiter) source(key sourceKey) *bucket {
	set := &l.sources[maphash.Bytes(l.seed, key[:])&(limitSets-1)]
	oldest := &set[0]
	for i := range set {
		s := &set[i]
		if s.address == key {
			return &s.bucket
		}
		if s.at < oldest.at {
			oldest = s
		}
	}
	*oldest = limitSource{address: key}
	return &oldest.bucket
}

func (b *bucket) take(now time.Duration, rate float64) bool {
	depth := max(rate/10, 64)
	b.tokens = min(depth, b.tokens+(now-b.at).Seconds()*rate)
	b.at = now
	if b.tokens < 1 {
		return false
	}
	b.tokens--
	return true
}
