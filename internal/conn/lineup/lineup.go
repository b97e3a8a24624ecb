// Package lineup keeps the calls of one program for one lock in their order, also when they must ask again.
//
// A call is in its line while it has no place in the cluster: from [Lines.Join] until its request is queued or
// answered, and again after it has lost its connection. It need not wait for the answer to the call before it. It only
// waits until that call is sent, and names it in a [transport.Order]. The node then passes both on in their order.
//
// The Python client has the same rules in _line.py.
package lineup

import (
	"cmp"
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/lockerd/lockerd/transport"
)

const (
	// window is how many calls of a line may be on their way: see [Call.Room].
	window = 256
	// quietTime is how long a call waits after the latest lost connection of its line, before it asks again. The
	// earlier calls have usually lost theirs too, and need a moment to notice that.
	quietTime = 100 * time.Millisecond
)

// Lines has the lines of a program. The zero value is ready for use.
type Lines struct {
	mu    sync.Mutex // also guards each line and its calls
	byKey map[string]*line
}

type line struct {
	key      string
	joined   uint64    // calls so far
	members  int       // calls that have not left
	unplaced []*Call   // by number
	writers  int       // the calls in unplaced that are no readers
	lost     time.Time // when a call has last lost its connection
}

// Kind says which earlier calls a call must wait for.
type Kind uint8

// The kinds of calls.
const (
	Plain  Kind = iota
	Reader      // it waits for no other reader, unless the line has further kinds
	Dated       // it waits for the answers, because the cluster compares the times of such requests
)

// A Call is one call of Lock. Only one goroutine at a time may use it. Placed, Lost and Leave accept nil.
type Call struct {
	lines  *Lines
	line   *line
	number uint64
	kind   Kind
	room   chan struct{}
	wake   chan struct{}

	hasRoom, asked, left bool

	way   any    // how its latest attempt has gone; nil if it has no attempt under way
	token uint64 // for Order.Earlier; 0 once a later call has taken it
}

// Join adds a call to the end of a line. Leave must follow.
func (ls *Lines) Join(key string, kind Kind) *Call {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	l := ls.byKey[key]
	if l == nil {
		if ls.byKey == nil {
			ls.byKey = make(map[string]*line)
		}
		l = &line{key: key}
		ls.byKey[key] = l
	}
	c := &Call{lines: ls, line: l, number: l.joined, kind: kind, room: make(chan struct{}), wake: make(chan struct{}, 1)}
	l.joined++
	l.members++
	c.insert()
	if len(l.unplaced) < window {
		c.makeRoom()
	}
	return c
}

// Room is closed when the next call should join. A burst then holds few connections that wait for each other.
func (c *Call) Room() <-chan struct{} { return c.room }

func (c *Call) makeRoom() {
	if !c.hasRoom {
		c.hasRoom = true
		close(c.room)
	}
}

func (c *Call) index() (i int, found bool) {
	return slices.BinarySearchFunc(c.line.unplaced, c.number, func(o *Call, n uint64) int { return cmp.Compare(o.number, n) })
}

func (c *Call) insert() {
	i, found := c.index()
	if found {
		return
	}
	c.line.unplaced = slices.Insert(c.line.unplaced, i, c)
	if c.kind != Reader {
		c.line.writers++
	}
}

func (c *Call) remove() {
	l := c.line
	i, found := c.index()
	if !found {
		return
	}
	// Calls leave near the front, so the front moves.
	copy(l.unplaced[1:], l.unplaced[:i])
	l.unplaced[0], l.unplaced = nil, l.unplaced[1:]
	if c.kind != Reader {
		l.writers--
	}
	c.makeRoom()
	l.wakeAt(i)
	if len(l.unplaced) >= window-1 {
		l.unplaced[window-2].makeRoom()
	}
}

func (l *line) wakeAt(i int) {
	if i < len(l.unplaced) {
		select {
		case l.unplaced[i].wake <- struct{}{}:
		default:
		}
	}
}

// IsBehind reports whether the call must follow an earlier one, or wait for its answer.
func (c *Call) IsBehind() bool {
	c.lines.mu.Lock()
	defer c.lines.mu.Unlock()
	i, found := c.index()
	return found && i > 0 && c.line.writers > 0
}

// Await returns when the call may send its request. Calls can follow each other only if their ways are equal, so way
// must name the server. That server must also be known to be a node, because IPC::Locker skips a [transport.Order].
func (c *Call) Await(ctx context.Context, way any, isNode bool) (transport.Order, error) {
	for {
		order, ok, pause := c.try(way, isNode && c.kind != Dated)
		if ok {
			return order, nil
		}
		var quiet <-chan time.Time
		if pause > 0 {
			quiet = time.After(pause)
		}
		select {
		case <-c.wake:
		case <-quiet:
		case <-ctx.Done():
			return order, context.Cause(ctx)
		}
	}
}

func (c *Call) try(way any, follows bool) (order transport.Order, ok bool, pause time.Duration) {
	c.lines.mu.Lock()
	defer c.lines.mu.Unlock()
	l := c.line
	i, found := c.index()
	if !found { // it repeats a request that has its place
		return order, true, 0
	}
	pause = quietTime - time.Since(l.lost)
	if c.asked && c.number > 0 && pause > 0 {
		return order, false, pause
	}
	passes := i > 0 && l.writers == 0
	if i > 0 && !passes {
		earlier := l.unplaced[i-1]
		if !follows || earlier.token == 0 || earlier.way != way {
			return order, false, 0
		}
		order.Earlier, earlier.token = earlier.token, 0
	}
	if len(l.unplaced) > 1 && l.writers > 0 {
		order.Own = rand.Uint64() | 1
	}
	c.asked, c.way, c.token = true, way, order.Own
	l.wakeAt(i + 1)
	return order, true, 0
}

// Placed says that the cluster has queued the request.
func (c *Call) Placed() {
	if c == nil {
		return
	}
	c.lines.mu.Lock()
	defer c.lines.mu.Unlock()
	c.remove()
}

// Lost says that an attempt has failed, and that the call may ask again.
func (c *Call) Lost() {
	if c == nil {
		return
	}
	c.lines.mu.Lock()
	defer c.lines.mu.Unlock()
	if c.way != nil && !c.left {
		c.way, c.token, c.line.lost = nil, 0, time.Now()
		c.insert()
	}
}

// Leave ends the call. It may be repeated.
func (c *Call) Leave() {
	if c == nil {
		return
	}
	c.lines.mu.Lock()
	defer c.lines.mu.Unlock()
	if c.left {
		return
	}
	c.left = true
	c.remove()
	c.line.members--
	if c.line.members == 0 {
		delete(c.lines.byKey, c.line.key)
	}
}
