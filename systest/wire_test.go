package systest

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testwait"
)

// wire is a connection on which the test writes the protocol itself, byte by byte.
type wire struct {
	net.Conn
	r *bufio.Reader
}

const (
	dialTime = 20 * time.Second
	// grantTime limits the time until an answer or a grant. It allows for an election, and for
	// a busy machine.
	grantTime = 30 * time.Second
)

func dial(addr string) (*wire, error) {
	c, err := net.DialTimeout("tcp", addr, dialTime)
	if err != nil {
		return nil, err
	}
	return &wire{c, newReader(c)}, nil
}

func newReader(c net.Conn) *bufio.Reader { return bufio.NewReaderSize(c, 256) }

// CloseWrite ends the sending direction of the connection.
func (w *wire) CloseWrite() error { return w.Conn.(*net.TCPConn).CloseWrite() }

// connect connects to addr. The connection is closed when the test ends.
func connect(t testing.TB, addr string) *wire {
	t.Helper()
	w, err := dial(addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = w.Close() })
	return w
}

// connectWhenOpen is for a node that has been without a leader. Its port opens a moment after the election.
func connectWhenOpen(t *testing.T, addr string) (w *wire) {
	t.Helper()
	testwait.Within(t, grantTime, "the client port "+addr, func() (err error) {
		w, err = dial(addr)
		return err
	})
	t.Cleanup(func() { _ = w.Close() })
	return w
}

func (w *wire) send(format string, args ...any) error {
	_, err := fmt.Fprintf(w, format, args...)
	return err
}

// lines reads n lines, without their line ends.
func (w *wire) lines(n int, within time.Duration) ([]string, error) {
	if err := w.SetReadDeadline(time.Now().Add(within)); err != nil {
		return nil, err
	}
	var got []string
	for range n {
		line, err := w.r.ReadString('\n')
		if err != nil {
			return got, fmt.Errorf("after %q and %q: %w", got, line, err)
		}
		got = append(got, strings.TrimSuffix(line, "\n"))
	}
	return got, nil
}

// block has the fields of a status block that the tests need.
type block struct {
	lines    []string // the lines of the block and those before it, without blank ones
	owner    string
	locked   bool
	obtained bool
	fence    uint64
	place    int
	fault    string // word and text of an error
}

// status reads up to the end of a status block.
func (w *wire) status(within time.Duration) (b block, err error) {
	if err := w.SetReadDeadline(time.Now().Add(within)); err != nil {
		return b, err
	}
	for {
		line, err := w.r.ReadString('\n')
		if err != nil {
			return b, fmt.Errorf("after %q: %w", b.lines, err)
		}
		line = strings.TrimSuffix(line, "\n")
		key, rest, _ := strings.Cut(line, " ")
		switch key {
		case "":
			if len(b.lines) > 0 && slices.ContainsFunc(b.lines, func(l string) bool { return strings.HasPrefix(l, "locked ") }) {
				_, err := w.r.ReadString('\n') // a block ends with two blank lines
				return b, err
			}
			continue
		case "owner":
			b.owner = rest
		case "locked":
			b.locked = rest == "1"
		case "print_obtained":
			b.obtained = true
		case "fence":
			b.fence, _ = strconv.ParseUint(rest, 10, 64)
		case "place":
			b.place, _ = strconv.Atoi(rest)
		case "error":
			b.fault = rest
		}
		b.lines = append(b.lines, line)
	}
}

// waiting reads the message that a LOCK was queued. If proto is below 2, place is 0.
func (w *wire) waiting(proto int, within time.Duration) (owner string, place int, err error) {
	n := 1
	if proto >= 2 {
		n = 2
	}
	got, err := w.lines(n, within)
	if err != nil {
		return "", 0, err
	}
	owner, ok := strings.CutPrefix(got[0], "print_waiting ")
	if ok && proto >= 2 {
		var p string
		if p, ok = strings.CutPrefix(got[1], "place "); ok {
			place, err = strconv.Atoi(p)
		}
	}
	if !ok || err != nil {
		return "", 0, fmt.Errorf("got %q, want the message that the lock is busy", got)
	}
	return owner, place, nil
}

// lock takes a lock as an old client, and waits for it if necessary.
func (w *wire) lock(user, lock string, within time.Duration) error {
	if err := w.send("user %s\nlocks %s\nblock 1\ntimeout 600\nLOCK\n\n", user, lock); err != nil {
		return err
	}
	return w.grant(user, within)
}

// grant reads the answer to a LOCK. Anything but a grant to the given user is an error.
func (w *wire) grant(user string, within time.Duration) error {
	b, err := w.status(within)
	if err == nil && (!b.locked || b.owner != user || b.fault != "") {
		err = fmt.Errorf("want a grant to %s, got %q", user, b.lines)
	}
	return err
}

func (w *wire) unlock(user, lock string, within time.Duration) error {
	if err := w.send("user %s\nlocks %s\nUNLOCK\n\n", user, lock); err != nil {
		return err
	}
	b, err := w.status(within)
	if err == nil && (b.locked || b.fault != "") {
		err = fmt.Errorf("want a release by %s, got %q", user, b.lines)
	}
	return err
}

// ask sends one request on a new connection, like IPC::Locker 1.48 and later, and returns the
// whole answer.
func ask(addr, request string, within time.Duration) (string, error) {
	w, err := dial(addr)
	if err != nil {
		return "", err
	}
	defer w.Close()
	if err := w.send("%s\n\nEOF\n\n", request); err != nil {
		return "", err
	}
	_ = w.SetReadDeadline(time.Now().Add(within))
	var b strings.Builder
	_, err = w.r.WriteTo(&b)
	return b.String(), err
}

// worker takes and releases its own lock, again and again, until its context ends.
type worker struct {
	user  string
	addr  string
	mu    sync.Mutex
	pairs int
	worst time.Duration // the longest pair of LOCK and UNLOCK that has ended
	began time.Time     // start of the current pair
	err   error         // why the worker has ended early
}

func startWorker(ctx context.Context, wg *sync.WaitGroup, user, addr string) *worker {
	k := &worker{user: user, addr: addr, began: time.Now()}
	wg.Go(func() {
		err := k.run(ctx)
		k.mu.Lock()
		defer k.mu.Unlock()
		if ctx.Err() == nil {
			k.err = err
		}
	})
	return k
}

func (k *worker) run(ctx context.Context) error {
	w, err := dial(k.addr)
	if err != nil {
		return err
	}
	defer w.Close()
	defer context.AfterFunc(ctx, func() { _ = w.Close() })()
	for {
		k.mu.Lock()
		k.began = time.Now()
		k.mu.Unlock()
		if err := w.lock(k.user, k.user, grantTime); err != nil {
			return err
		}
		if err := w.unlock(k.user, k.user, grantTime); err != nil {
			return err
		}
		k.mu.Lock()
		k.pairs++
		k.worst = max(k.worst, time.Since(k.began))
		k.mu.Unlock()
	}
}

// soFar returns the number of finished pairs, and the longest duration of a pair. The duration
// also covers the current pair, which is not finished.
func (k *worker) soFar() (pairs int, worst time.Duration, err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.pairs, max(k.worst, time.Since(k.began)), k.err
}

// awaitPairs waits until the worker has made n more pairs.
func (k *worker) awaitPairs(t *testing.T, n int, within time.Duration) {
	t.Helper()
	from, _, _ := k.soFar()
	testwait.Within(t, within, k.user+" to lock and unlock", func() error {
		pairs, _, err := k.soFar()
		if err != nil {
			t.Fatalf("%s: %v", k.user, err)
		}
		if pairs < from+n {
			return fmt.Errorf("%d of %d pairs of LOCK and UNLOCK", pairs-from, n)
		}
		return nil
	})
}

// holders records who has a lock. It records an error if two users have the lock at the same
// time, or if a fence is not larger than all before.
type holders struct {
	mu    sync.Mutex
	now   string
	order []string // every user who got the lock, in order
	fence uint64   // the highest so far
	wrong []string
}

func (h *holders) enter(user string, fence uint64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.now != "" {
		h.wrong = append(h.wrong, fmt.Sprintf("%s got the lock while %s had it", user, h.now))
	}
	if fence != 0 && fence <= h.fence {
		h.wrong = append(h.wrong, fmt.Sprintf("%s got fence %d after %d", user, fence, h.fence))
	}
	h.now, h.fence = user, max(fence, h.fence)
	h.order = append(h.order, user)
}

func (h *holders) leave() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.now = ""
}

func (h *holders) count() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return len(h.order)
}

func (h *holders) check(t *testing.T) {
	t.Helper()
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, w := range h.wrong {
		t.Error(w)
	}
}
