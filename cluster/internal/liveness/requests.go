package liveness

import (
	"slices"
	"sync"

	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/host/family"
	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/pidprobe"
)

// This file notes a request before it leaves this node. The table's events can come too late for that: on a follower, the
// client may have got its answer, begun a child and ended by then. The note dates the request for its children, and
// tells the table which of its ancestors use locks.

const (
	maxIdleAskers = 1024
	maxCompared   = 64 // the claims of one process
)

// An asker is a process that has asked for a lock. It is remembered, so that only its first request reads /proc.
type asker struct {
	holder *family.Holder // nil if the process is hidden
	claims map[*Claim]struct{}
	exit   ExitStatus // open while the process has claims, or is Watch.lastAsker; it may be nil
	isRead bool       // a look uses exit without Watch.mu
}

// A Claim is a request whose children will keep its hold, and then that hold. Watch.mu guards it.
type Claim struct {
	family.Claim // never changed once it has a Holder

	watch     *Watch
	name      claimName
	asker     *asker // nil until the process is found
	isLibrary bool   // the process has asked by itself, through this node, and is no script
	fence     schema.Fence

	process   pidprobe.Process // the key of its watchedProcess; zero until the table's event has come
	locks     []uint64
	keepers   []procfs.Stat // the first few, after the end of the process
	wasKilled bool
}

// claimName is what a request and its events have in common.
type claimName struct {
	owner string
	id    schema.RequestID
	pid   int32
}

// Asks notes a request, and returns its Ancestors. The caller must call [Claim.Answer] on the claim, which may be nil.
// isScript says that a shell asks, although not with lockersh --for.
func (l *Watch) Asks(a schema.Acquire, isScript bool) (_ *Claim, ancestors []schema.Ancestor) {
	if !l.Watching() || !l.procs.KnowsChildren() || !l.place.Has(a.Process) {
		return nil, nil
	}
	hasChildren := a.Autounlock && l.countsChildren(Hold{Process: a.Process, Anchors: a.Anchors})
	l.mu.Lock()
	defer l.mu.Unlock()
	var own *asker
	if a.Process.Start != 0 && l.place.Counts(a.Process) && (hasChildren || len(l.watched)+len(l.asked)+len(l.children) > 0) {
		own = l.meetAsker(Probed(a.Process))
		ancestors = l.ancestorsOf(&a, own.holder)
	}
	if !hasChildren {
		return nil, ancestors
	}
	isScript = isScript || a.PublicID
	l.lastAsked = l.lastAsked.Refreshed()
	c := &Claim{watch: l, name: claimName{a.Owner, a.ID, a.Process.PID}, isLibrary: !isScript}
	c.Since, c.IsScript, c.Takers = l.lastAsked, isScript, subshellsOf(a.Owner)
	if own != nil {
		l.join(c, own)
	}
	if earlier := l.asked[c.name]; earlier != nil { // the client repeats its request
		c.Since = earlier.Since
		l.leave(earlier)
	}
	l.asked[c.name] = c
	return c, ancestors
}

// Answer says that the client is about to learn of its grant, or with 0 that it no longer waits here. Only the first call counts.
func (c *Claim) Answer(f schema.Fence) {
	if c == nil {
		return
	}
	l := c.watch
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.asked[c.name] != c {
		return
	}
	delete(l.asked, c.name)
	if f <= l.lastGrant || l.children[f] != nil || l.fences[f] != nil { // the events have come first
		l.leave(c)
		return
	}
	c.fence, l.children[f] = f, c
}

// meetAsker is askerOf for a request. It gives up l.mu while it reads /proc.
func (l *Watch) meetAsker(p pidprobe.Process) *asker {
	if known := l.askers[p]; known != nil {
		return known
	}
	l.mu.Unlock()
	holder := l.procs.FindHolder(p)
	l.mu.Lock()
	l.lastAsked = family.Moment{} // an earlier moment of this tick would count the workers that it has just begun
	return l.addAsker(p, holder)
}

// askerOf needs l.mu, like the functions below.
func (l *Watch) askerOf(p pidprobe.Process) *asker {
	if known := l.askers[p]; known != nil {
		return known
	}
	return l.addAsker(p, l.procs.FindHolder(p))
}

func (l *Watch) addAsker(p pidprobe.Process, holder *family.Holder) *asker {
	if known := l.askers[p]; known != nil {
		return known
	}
	if len(l.askers) >= l.busyAskers+maxIdleAskers {
		for key, a := range l.askers {
			if len(a.claims) == 0 {
				delete(l.askers, key)
			}
		}
	}
	a := &asker{holder: holder}
	if holder != nil && p.Start != 0 { // without a start time, p may later stand for another process
		l.askers[p] = a
	}
	return a
}

// join gives a claim its process, unless the children of that process cannot be found.
func (l *Watch) join(c *Claim, a *asker) {
	if a.holder == nil || !a.holder.HasGroup() {
		return
	}
	if a.claims == nil {
		a.claims = make(map[*Claim]struct{})
	}
	if len(a.claims) == 0 {
		l.busyAskers++
	}
	if a.exit == nil && l.busyAskers <= maxExits {
		a.exit = l.procs.WatchStatus(pidprobe.Process{PID: a.holder.PID})
	}
	a.claims[c] = struct{}{}
	c.asker, c.Holder = a, a.holder
}

// leave undoes join. The latest process keeps its descriptor, because it often locks again at once.
func (l *Watch) leave(c *Claim) {
	a := c.asker
	if a == nil {
		return
	}
	c.asker = nil
	delete(a.claims, c)
	if len(a.claims) > 0 {
		return
	}
	l.busyAskers--
	a, l.lastAsker = l.lastAsker, a
	l.closeIdle(a)
}

func (l *Watch) closeIdle(a *asker) {
	if a != nil && a.exit != nil && len(a.claims) == 0 && !a.isRead && a != l.lastAsker {
		a.exit.Close()
		a.exit = nil
	}
}

// ancestorsOf returns the ancestors that hold or want locks, but none whose only hold the request names in Inside.
// lockersh --for is a child of the script that it names, so that script counts too.
func (l *Watch) ancestorsOf(a *schema.Acquire, h *family.Holder) (list []schema.Ancestor) {
	if h == nil {
		return nil
	}
	add := func(p pidprobe.Process) {
		only, usesLocks := l.onlyHoldOf(p)
		isNamed := only != 0 && slices.ContainsFunc(a.Inside, func(o schema.Outer) bool { return o.Fence == only })
		if usesLocks && !isNamed && len(list) < schema.MaxAncestors {
			list = append(list, schema.Ancestor{PID: p.PID, Start: p.Start, Only: only})
		}
	}
	p := Probed(a.Process)
	if a.PublicID {
		add(p)
	}
	for _, id := range h.Ancestors {
		p.PID, p.Start = id.PID, unshifted(id.Start)
		add(p)
	}
	return list
}

// onlyHoldOf returns 0 unless the process has exactly one hold.
func (l *Watch) onlyHoldOf(p pidprobe.Process) (only schema.Fence, usesLocks bool) {
	var fences map[schema.Fence]struct{}
	var claims map[*Claim]struct{}
	w := l.watched[p]
	if w != nil {
		fences = w.fences
	}
	if a := l.askers[p]; a != nil {
		claims = a.claims
	}
	if len(fences) > 1 || len(claims) > maxCompared {
		return 0, true
	}
	for f := range fences {
		only = f
	}
	for c := range claims {
		if only != 0 && c.fence != 0 && c.fence != only {
			return 0, true
		}
		only = max(only, c.fence)
	}
	return only, w != nil || len(claims) > 0
}

var ownClockShift = sync.OnceValues(procfs.OwnClockShift)

// unshifted converts a start time of this node's time namespace into that of requests.
func unshifted(start uint64) uint64 {
	shift, _ := ownClockShift()
	return procfs.Unshift(start, shift)
}
