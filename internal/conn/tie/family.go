package tie

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lockerd/lockerd/transport"
)

const (
	maxTies     = 8           // for one round of a family
	maxAllLinks = 3 * maxTies // with the ties of earlier rounds, which children still have

	openTime      = 5 * time.Second        // limits a lookup, and a dial with its handshake
	stagger       = 100 * time.Millisecond // how long a request waits for further ties after the first
	homeWait      = 250 * time.Millisecond // how long the other servers wait for the answer of the home
	firstPause    = 50 * time.Millisecond  // before a server is tried again; it doubles
	shortPause    = 500 * time.Millisecond // the longest pause while the family has no whole tie
	longPause     = 30 * time.Second       // the longest pause otherwise
	childrenPause = 250 * time.Millisecond // between two looks at the children that keep a tie partial
	refusedFor    = time.Minute            // how long a server's refusal counts
	idleTime      = time.Minute            // how long the ties outlast the last request
)

// family is a set of ties with one secret. Its goroutines end when it has had no request for idleTime,
// or when it is retired and its requests have ended.
type family struct {
	*Config
	secret   Secret
	key      Key
	began    time.Time
	ctx      context.Context
	stop     context.CancelFunc
	tasks    sync.WaitGroup
	wake     chan struct{}
	ready    chan struct{} // closed when requests need not wait for the first ties any longer
	setReady func()        // closes ready
	watched  atomic.Bool   // a node watches the program

	mu          sync.Mutex
	requests    uint64 // so far
	uses        int
	holds       int
	lastUse     time.Time
	retired     bool                        // it takes no further request
	links       []*link                     // the ties
	round       uint32                      // how often the ties have been renewed
	renewed     time.Time                   // when this round began
	answer      Answer                      // the latest one
	warnings    map[*Use]func(cause string) // of the holds: see Use.Warn
	due         map[string]time.Time        // by name: its servers need no attempt before this time
	reaching    map[string]bool             // by name: an attempt is under way
	pause       time.Duration               // until the next attempts
	inheritance Inheritance                 // nil if no child can outlive the program
	offered     []generation                // since holds was last 0, oldest first
	former      []generation                // from before
	untracked   bool                        // since holds was last 0, a child may have started outside a generation
}

// link is an open tie.
type link struct {
	net.Conn
	addr  string
	round uint32
	whole bool // as the server has been told
}

// generation is a Generation with the ties that it has inherited.
type generation struct {
	Generation
	links []*link
}

func newFamily(c *Config) *family {
	f := &family{
		Config: c, began: time.Now(), lastUse: time.Now(), wake: make(chan struct{}, 1), ready: make(chan struct{}),
		due: make(map[string]time.Time), reaching: make(map[string]bool), pause: firstPause,
		warnings: make(map[*Use]func(string)),
	}
	rand.Read(f.secret[:])
	if c.Deputy != nil {
		f.secret = *c.Deputy
	}
	f.key = f.secret.Key()
	f.setReady = sync.OnceFunc(func() { close(f.ready) })
	f.ctx, f.stop = context.WithCancel(context.Background())
	if c.NewInheritance != nil {
		f.inheritance = c.NewInheritance()
	}
	go f.run()
	return f
}

// join returns nil if the request needs a new family.
func (f *family) join() *Use {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.former = living(f.former)
	if f.retired || len(f.former) > 0 || f.watched.Load() && time.Since(f.began) > refusedFor {
		f.retired = true
		f.wakeUp()
		return nil
	}
	f.uses++
	f.requests++
	u := &Use{family: f}
	binary.BigEndian.PutUint64(u.ID[8:], f.requests)
	copy(u.ID[:], f.key[:])
	return u
}

func (f *family) addHold(u *Use) {
	defer f.warnIfUntied()
	f.mu.Lock()
	defer f.mu.Unlock()
	if u.Warn != nil {
		f.warnings[u] = u.Warn
	}
	f.holds++
	if f.holds == 1 {
		f.offer()
	}
}

// warnIfUntied calls one of the warnings, if the attempts are over and have brought only refusals.
func (f *family) warnIfUntied() {
	var warn func(string)
	f.mu.Lock()
	cause := f.answer.cause()
	untied := cause != "" && len(f.links)+len(f.reaching) == 0
	if untied && !f.isNew() {
		for _, warn = range f.warnings {
			break
		}
	}
	f.mu.Unlock()
	if warn == nil {
		return
	}
	first := f.warned.CompareAndSwap(false, true)
	if first {
		warn(cause)
	}
}

// renew begins a new round, unless the present one has begun after the loss.
func (f *family) renew(lost time.Time) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.renewed.After(lost) {
		return
	}
	f.round, f.renewed, f.pause = f.round+1, time.Now(), 0
	clear(f.due)
	f.wakeUp()
}

// dropReplaced resets each tie of an earlier round whose children all have a later tie to its server.
// The caller holds f.mu.
func (f *family) dropReplaced() {
	for _, old := range f.links {
		replaces := func(l *link) bool {
			hasOnlyOld := func(g generation) bool { return slices.Contains(g.links, old) && !slices.Contains(g.links, l) }
			return l.addr == old.addr && l.round > old.round && !slices.ContainsFunc(f.offered, hasOnlyOld)
		}
		if !f.untracked && slices.ContainsFunc(f.links, replaces) {
			old.Close()
		}
	}
}

func (f *family) leave(u *Use) {
	f.mu.Lock()
	defer f.mu.Unlock()
	held := u.holding
	delete(f.warnings, u)
	f.uses--
	f.lastUse = time.Now()
	if held {
		f.holds--
	}
	if held && f.holds == 0 && f.inheritance != nil {
		f.inheritance.Withdraw()
		f.former, f.offered, f.untracked = living(append(f.former, f.offered...)), nil, false
		f.tellServers()
	}
	if f.retired {
		f.wakeUp()
	}
}

// retire ends the family as soon as its requests allow. If that is now, the ties are reset before retire returns.
func (f *family) retire() {
	f.mu.Lock()
	f.retired = true
	over := f.isOver()
	f.mu.Unlock()
	f.wakeUp()
	if over {
		f.stop()
		f.closeLinks()
	}
}

func (f *family) wakeUp() {
	select {
	case f.wake <- struct{}{}:
	default:
	}
}

// living drops the generations that have died out.
func living(list []generation) []generation {
	return slices.DeleteFunc(list, func(g generation) bool {
		dead := !g.Lives()
		if dead {
			g.Close()
		}
		return dead
	})
}

// offer lets children inherit the present ties, if the family has a hold. The caller holds f.mu.
func (f *family) offer() {
	if f.holds == 0 || f.inheritance == nil {
		return
	}
	conns := make([]net.Conn, len(f.links))
	for i, l := range f.links {
		conns[i] = l.Conn
	}
	g, err := f.inheritance.Offer(conns)
	if err != nil {
		f.untracked = true
		f.tellServers()
		return
	}
	f.offered = append(f.offered, generation{g, slices.Clone(f.links)})
}

// tellServers reports each tie that has become whole or partial. The caller holds f.mu.
func (f *family) tellServers() {
	f.offered = living(f.offered)
	for _, l := range f.links {
		lacks := func(g generation) bool { return !slices.Contains(g.links, l) }
		whole := f.Deputy == nil && !f.untracked && !slices.ContainsFunc(f.offered, lacks)
		if whole == l.whole {
			continue
		}
		line := linePartial
		if whole {
			line = lineWhole
		}
		l.whole = whole
		_, err := io.WriteString(l, line+"\n") // the buffer has room, because the server reads each line
		if err != nil {
			l.Close()
		}
	}
	f.dropReplaced()
}

// isOver reports whether the family has no purpose any more. The caller holds f.mu.
func (f *family) isOver() bool {
	return f.uses == 0 && (f.retired || time.Since(f.lastUse) >= idleTime) && !f.Unsettled()
}

// run opens the ties, and replaces lost ones.
func (f *family) run() {
	defer f.end()
	if f.Home != "" {
		select {
		case <-f.attempt(f.Home):
		case <-time.After(homeWait):
		}
	}
	first := f.attemptAll()
	f.tasks.Go(func() {
		for _, done := range first {
			<-done
		}
		f.setReady()
		f.warnIfUntied()
	})
	for last := time.Now(); ; {
		pause, look, over := f.plan()
		if over {
			return
		}
		if time.Since(last) >= pause {
			f.attemptAll()
			last = time.Now()
			continue
		}
		select {
		case <-f.wake:
		case <-time.After(min(look, pause-time.Since(last))):
		}
	}
}

// plan returns the pause between two rounds of attempts, and how soon run must look again anyway.
func (f *family) plan() (pause, look time.Duration, over bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.isOver() {
		f.retired = true
		return 0, 0, true
	}
	f.tellServers()
	pause, look = f.pause, longPause
	lacking := func(l *link) bool { return !l.whole && f.Deputy == nil }
	if slices.ContainsFunc(f.links, lacking) {
		look = childrenPause
	}
	missing := slices.ContainsFunc(f.Names(), func(name string) bool { return !time.Now().Before(f.due[name]) })
	covered := f.watched.Load() || slices.ContainsFunc(f.links, func(l *link) bool { return l.round == f.round && !lacking(l) })
	if missing && !covered {
		pause = min(pause, shortPause)
	}
	return pause, look, false
}

func (f *family) end() {
	f.stop()
	f.closeLinks()
	f.tasks.Wait()
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, g := range f.former {
		g.Close()
	}
	f.former = nil
}

func (f *family) closeLinks() {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, l := range f.links {
		l.Close()
	}
}

func (f *family) attemptAll() (attempts []<-chan struct{}) {
	f.mu.Lock()
	f.pause = min(max(2*f.pause, firstPause), longPause)
	f.mu.Unlock()
	names := f.Names()
	for _, name := range names[:min(len(names), maxTies)] {
		attempts = append(attempts, f.attempt(name))
	}
	return attempts
}

// attempt starts to open the missing ties to the servers of a name. The channel is closed when that is over.
func (f *family) attempt(name string) <-chan struct{} {
	done := make(chan struct{})
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.reaching[name] || time.Now().Before(f.due[name]) || f.watched.Load() {
		close(done)
		return done
	}
	f.reaching[name], f.due[name] = true, time.Now().Add(refusedFor)
	round := f.round
	f.tasks.Go(func() {
		defer close(done)
		defer f.warnIfUntied()
		settled := f.reach(name)
		f.mu.Lock()
		defer f.mu.Unlock()
		delete(f.reaching, name)
		if !settled || f.round != round {
			delete(f.due, name)
			f.wakeUp()
		}
	})
	return done
}

// reach reports whether each server of a name has a tie, or has refused one.
func (f *family) reach(name string) (settled bool) {
	ctx, cancel := context.WithTimeout(f.ctx, openTime)
	defer cancel()
	addrs := f.Resolve(ctx, name)
	var failed atomic.Bool
	var dials sync.WaitGroup
	for _, addr := range addrs[:min(len(addrs), maxTies)] {
		dials.Go(func() {
			err := f.open(ctx, name, addr)
			if err != nil {
				failed.Store(true)
			}
		})
	}
	dials.Wait()
	return len(addrs) > 0 && !failed.Load()
}

// needs reports whether this round lacks a tie to addr. The caller holds f.mu.
func (f *family) needs(addr string) bool {
	current := 0
	for _, l := range f.links {
		if l.round != f.round {
			continue
		}
		if l.addr == addr {
			return false
		}
		current++
	}
	hasRoom := current < maxTies && len(f.links) < maxAllLinks
	return hasRoom && f.ctx.Err() == nil
}

// open makes sure that one server has been asked for a tie.
func (f *family) open(ctx context.Context, name, addr string) error {
	f.mu.Lock()
	l, needed := &link{addr: addr, round: f.round}, f.needs(addr)
	f.mu.Unlock()
	if !needed {
		return nil
	}
	answer, err := f.ask(ctx, name, l, UsualMark)
	if answer == Indirect && canMark && l.isTCP() { // a small MTU on the way may have lowered the segment size
		l.Close()
		answer, err = f.ask(ctx, name, l, SmallMark)
	}
	if err != nil {
		return err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if answer == Watched && f.isNew() {
		f.watched.Store(true)
		f.setReady()
	}
	if answer != unknown {
		f.answer = answer
	}
	if answer != Accepted || !f.needs(addr) {
		l.Close()
		return nil
	}
	f.links = append(f.links, l)
	f.offer()
	f.tellServers()
	f.tasks.Go(func() { f.await(name, l) })
	time.AfterFunc(stagger, f.setReady)
	f.wakeUp()
	return nil
}

// isNew reports whether requests still wait for the first ties.
func (f *family) isNew() bool {
	select {
	case <-f.ready:
		return false
	default:
		return true
	}
}

// ask connects a link, and returns the server's answer. After an error, the link has no open connection.
func (f *family) ask(ctx context.Context, name string, l *link, m Mark) (answer Answer, err error) {
	l.Conn, err = f.Dial(ctx, name, l.addr, m)
	if err != nil {
		return unknown, err
	}
	answer, err = f.greet(ctx, l.Conn, l.round)
	if err != nil {
		l.Close()
	}
	return answer, err
}

func (l *link) isTCP() bool { return transport.TieOf(l.LocalAddr(), l.RemoteAddr()) != transport.Tie{} }

func (f *family) greet(ctx context.Context, conn net.Conn, round uint32) (Answer, error) {
	stop := context.AfterFunc(ctx, func() { conn.Close() })
	ends := ""
	if t := transport.TieOf(conn.LocalAddr(), conn.RemoteAddr()); !canMark && t != (transport.Tie{}) {
		ends = fmt.Sprintf("tied %v %v\n", t.Client, t.Server)
	}
	suffix := ""
	if f.Deputy != nil { // its ties never become whole, so they would replace no earlier ones
		suffix = " " + transport.TieChildless
	}
	var answer Answer
	_, err := fmt.Fprintf(conn, "proto 2\n%s%stie %x %d%s\nVERSION\n", f.Process, ends, f.secret[:], round, suffix)
	if err == nil {
		answer, err = readAnswer(conn)
	}
	inTime := stop()
	if !inTime {
		return "", context.Cause(ctx)
	}
	return answer, err
}

// await drops a tie when it has ended. Unread input would spoil it, so any byte from the server ends it too.
func (f *family) await(name string, l *link) {
	_, _ = l.Read(make([]byte, 1))
	l.Close()
	f.mu.Lock()
	defer f.mu.Unlock()
	f.links = slices.DeleteFunc(f.links, func(other *link) bool { return other == l })
	f.pause = firstPause
	delete(f.due, name)
	f.wakeUp()
}
