package raftstore

import (
	"sync"
	"time"
)

// HandOverTime is how long a leader with a nearly full disk delays requests for new holds, instead
// of refusing them. Meanwhile it tries to hand over to a server that has disk space.
const HandOverTime = 5 * time.Second

// Space records how much space is left on a node's disk. The zero value is ready for use.
type Space struct {
	mu           sync.Mutex
	low          bool
	known        bool
	free         int64     // free bytes; valid if known is true
	since        time.Time // when low last became true
	otherCanLead bool      // another server has a vote and disk space, and could lead
	handingOver  bool      // a hand-over is under way
}

// IsLow reports whether the disk is nearly full.
func (s *Space) IsLow() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.low
}

// Left returns the free space in bytes, or -1 if it is not known.
func (s *Space) Left() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.known {
		return -1
	}
	return s.free
}

// Set notes a measurement, and reports whether the disk has just become nearly full.
func (s *Space) Set(free int64, low bool) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.known, s.free = true, free
	becameLow := low && !s.low
	if becameLow {
		s.since = time.Now()
	}
	s.low = low
	return becameLow
}

// MayHandOver reports whether a leader may soon hand over to a server with more disk space. The
// parameter "from" is the time when the leader's term began. HandOverTime counts from that time, or
// from when the disk became nearly full, whichever is later.
func (s *Space) MayHandOver(from time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if from.Before(s.since) {
		from = s.since
	}
	return s.low && s.otherCanLead && time.Since(from) < HandOverTime
}

// BeginHandOver notes whether another server could lead. It returns true if the caller should
// hand over now: this node leads, another server could lead, and no hand-over is under way. After
// true, the caller must call EndHandOver when its attempt has ended.
func (s *Space) BeginHandOver(leads, otherCanLead bool) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.otherCanLead = otherCanLead
	begins := !s.handingOver && otherCanLead && leads
	s.handingOver = s.handingOver || begins
	return begins
}

// EndHandOver allows the next BeginHandOver.
func (s *Space) EndHandOver() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.handingOver = false
}
