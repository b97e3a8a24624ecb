package db

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/lockerd/lockerd/internal/conn/keys"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/jepsen/internal/history"
	"github.com/lockerd/lockerd/jepsen/internal/netns"
)

// Status is a node's answer about its state.
type Status struct {
	Role    string `json:"role"`
	Leader  string `json:"leader"`
	Term    uint64 `json:"term"`
	Applied uint64 `json:"applied_index"`
	Counts  *struct {
		Holds int    `json:"holds"`
		Waits int    `json:"waits"`
		Fence uint64 `json:"fence"`
	} `json:"counts"`
	Digest  string   `json:"digest"`
	Index   uint64   `json:"digest_index"`
	ID      string   `json:"id"`
	Servers []Server `json:"servers"`
}

// Server is a voter or learner in a node's status. Identify it by Addr, which never changes and is
// always reported. After a wipe of its disk, a server has a new ID, and other nodes may not have
// learned its Name yet.
type Server struct {
	Name  string `json:"name"`
	ID    string `json:"id"`
	Addr  string `json:"addr"`
	Voter bool   `json:"voter"`
}

// Hold is one hold in the lock table.
type Hold struct {
	Locks []string `json:"locks"`
	Owner string   `json:"owner"`
	Fence uint64   `json:"fence"`
}

// Waiter is one queued request in the lock table.
type Waiter struct {
	Locks []string `json:"locks"`
	Owner string   `json:"owner"`
}

// Table is the lock table: all holds and waiters.
type Table struct {
	Holds   []Hold   `json:"holds"`
	Waiters []Waiter `json:"waiters"`
}

const (
	requestTimeout = 2 * time.Second
	maxAnswer      = 16 << 20 // bytes
)

// httpEndpoint returns the endpoint at which the observer reaches a node's HTTP port. With credentials,
// it uses TLS. The observer has its own source address, and faults that filter or delay packets leave
// that address alone. But a fault that takes a node's link down also cuts the observer off.
func httpEndpoint(ip string, creds *keys.Credentials) endpoint {
	dialer := &net.Dialer{Timeout: time.Second, LocalAddr: &net.TCPAddr{IP: net.ParseIP(netns.Observer)}}
	dialTLS := func(ctx context.Context, network, addr string) (net.Conn, error) {
		ctx, cancel := context.WithTimeout(ctx, requestTimeout) // net/http lets a dial outlast its request
		defer cancel()
		raw, err := dialer.DialContext(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		conn, err := creds.Connect(ctx, raw, keys.Agent)
		if err != nil {
			return nil, err
		}
		return conn, nil
	}
	scheme := "https://"
	if creds == nil {
		scheme = "http://"
	}
	// A handshake for each poll would take processor time from the cluster, so TLS connections stay open.
	transport := &http.Transport{DialContext: dialer.DialContext, DialTLSContext: dialTLS, DisableKeepAlives: creds == nil}
	return endpoint{&http.Client{Transport: transport}, scheme + net.JoinHostPort(ip, httpPort)}
}

// endpoint says how to reach a node's HTTP API.
type endpoint struct {
	client *http.Client
	url    string // without a path
}

// ErrRefused says that the node refused a request and certainly did nothing.
var ErrRefused = errors.New("the node refused")

func (n *Node) request(ctx context.Context, method, path string, body, into any) error {
	return n.requestAt(ctx, n.web, requestTimeout, method, path, body, into)
}

func (n *Node) requestAt(ctx context.Context, at endpoint, limit time.Duration, method, path string, body, into any) error {
	if at.client == nil { // the tests of faults have hosts that run no lockerd
		return fmt.Errorf("%s has no HTTP API", n.Name)
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	var in io.Reader
	if body != nil {
		b, err := json.Marshal(body)
		if err != nil {
			return err
		}
		in = bytes.NewReader(b)
	}
	req, err := http.NewRequestWithContext(ctx, method, at.url+path, in)
	if err != nil {
		return err
	}
	req.Header.Set("Content-Type", "application/json")
	resp, err := at.client.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(io.LimitReader(resp.Body, maxAnswer))
	if err != nil {
		return err
	}
	switch {
	case resp.StatusCode/100 == 4:
		return fmt.Errorf("%w: %s %s", ErrRefused, resp.Status, strings.TrimSpace(string(b)))
	case resp.StatusCode != http.StatusOK:
		return fmt.Errorf("%s %s: %s %s", n.Name, path, resp.Status, strings.TrimSpace(string(b)))
	case into == nil:
		return nil
	}
	return json.Unmarshal(b, into)
}

// Ready returns nil if the node can serve, which means that it can read the current lock table.
func (n *Node) Ready(ctx context.Context) error {
	return n.requestAt(ctx, n.probes, requestTimeout, "GET", "/readyz", nil, nil)
}

// Status returns the node's state, with the digest of its table if requested.
func (n *Node) Status(ctx context.Context, digest bool) (Status, error) {
	var s Status
	path := "/v1/status"
	if digest {
		path += "?digest=1"
	}
	err := n.request(ctx, "GET", path, nil, &s)
	return s, err
}

// Table returns the current lock table.
func (n *Node) Table(ctx context.Context) (Table, error) {
	var t Table
	err := n.request(ctx, "GET", "/v1/locks", nil, &t)
	return t, err
}

// Break breaks one hold, and waits for its job. ErrRefused means that the hold had already ended, or that it stays.
func (n *Node) Break(ctx context.Context, h Hold, by string) error {
	return n.request(ctx, "POST", "/v1/break", map[string]any{"locks": h.Locks, "by": by, "fence": h.Fence}, nil)
}

// BreakNow ends one hold at once. ErrRefused means that the hold had already ended.
func (n *Node) BreakNow(ctx context.Context, h Hold, by string) error {
	return n.request(ctx, "POST", "/v1/break?now=1", map[string]any{"locks": h.Locks, "by": by, "fence": h.Fence}, nil)
}

// BreakAny ends all holds of a lock at once, and returns their owners.
func (n *Node) BreakAny(ctx context.Context, lock, by string) ([]string, error) {
	var answer struct {
		Owners []string `json:"owners"`
	}
	err := n.request(ctx, "POST", "/v1/break?now=1", map[string]any{"locks": []string{lock}, "by": by}, &answer)
	return answer.Owners, err
}

// SetSlots stores the count of a lock's slots, or clears it with 0.
func (n *Node) SetSlots(ctx context.Context, lock string, count int) error {
	return n.requestAt(ctx, n.socket, adminTime, "POST", "/v1/slots", map[string]any{"lock": lock, "count": count, "clear": count == 0}, nil)
}

// SetPool is like SetSlots, and also switches fair shares on or off.
func (n *Node) SetPool(ctx context.Context, lock string, count int, fair bool) error {
	return n.requestAt(ctx, n.socket, adminTime, "POST", "/v1/slots", map[string]any{"lock": lock, "count": count, "fair": fair}, nil)
}

// StopSlot stops the grants of one slot, or resumes them.
func (n *Node) StopSlot(ctx context.Context, lock string, slot int, stop bool) error {
	path := "/v1/resume"
	if stop {
		path = "/v1/pause"
	}
	return n.requestAt(ctx, n.socket, adminTime, "POST", path, map[string]any{"scope": "slot", "name": lock, "slots": fmt.Sprint(slot)}, nil)
}

// Tail collects the events of all nodes until it is stopped.
type Tail struct {
	stop context.CancelFunc
	done sync.WaitGroup

	mu     sync.Mutex
	events []history.Event
	live   map[string]bool
	fence  uint64 // the highest fence in any event
	err    error  // the first error in reading an event
}

// reconnectDelay is the pause before a stream that ended is requested again.
const reconnectDelay = 50 * time.Millisecond

// Follow starts to collect the events of all nodes. It calls now to get the time of each event.
func (c *Cluster) Follow(now func() time.Duration) *Tail {
	ctx, stop := context.WithCancel(context.Background())
	t := &Tail{stop: stop, live: map[string]bool{}}
	for _, n := range c.Nodes {
		t.done.Go(func() {
			for ctx.Err() == nil {
				t.follow(ctx, n, now)
				_ = ctxtime.Sleep(ctx, reconnectDelay)
			}
		})
	}
	return t
}

func (t *Tail) follow(ctx context.Context, n *Node, now func() time.Duration) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, "GET", n.web.url+"/v1/events", nil)
	if err != nil {
		return
	}
	resp, err := n.web.client.Do(req)
	if err != nil {
		return
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return
	}
	t.add(history.Event{Time: now(), Node: n.Name, Gap: true})
	t.setLive(n.Name, true)
	defer t.setLive(n.Name, false)
	t.read(resp.Body, n.Name, now)
}

// read reads events until the stream ends. If a line is valid JSON but cannot be decoded as an
// event, read stops and records an error of the harness. Without that error, the checks would
// silently miss this event and all later ones.
func (t *Tail) read(r io.Reader, node string, now func() time.Duration) {
	sc := bufio.NewScanner(r)
	sc.Buffer(nil, 1<<20)
	for sc.Scan() {
		at := now()
		if len(sc.Bytes()) == 0 || !json.Valid(sc.Bytes()) {
			continue // an empty line, or the stream broke within a line
		}
		var e history.Event
		if err := json.Unmarshal(sc.Bytes(), &e); err != nil {
			t.fail(fmt.Errorf("read the events of %s: %w: %.200q", node, err, sc.Bytes()))
			return
		}
		if e.Kind == "" {
			return // a line without a kind is the last one, and says why the stream ends
		}
		e.Time, e.Node = at, node
		t.add(e)
	}
}

func (t *Tail) fail(err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.err == nil {
		t.err = err
	}
}

func (t *Tail) add(e history.Event) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.events = append(t.events, e)
	t.fence = max(t.fence, e.Fence)
}

// Fence returns the highest fence that any node reported.
func (t *Tail) Fence() uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.fence
}

func (t *Tail) setLive(node string, live bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.live[node] = live
}

// AwaitLive waits until the streams of all nodes are open.
func (t *Tail) AwaitLive(ctx context.Context, c *Cluster) error {
	return Await(ctx, "the event streams", func() error {
		t.mu.Lock()
		defer t.mu.Unlock()
		for _, n := range c.Nodes {
			if !t.live[n.Name] {
				return fmt.Errorf("there is no stream of %s", n.Name)
			}
		}
		return nil
	})
}

// Stop ends the collection and returns all events.
func (t *Tail) Stop() ([]history.Event, error) {
	t.stop()
	t.done.Wait()
	return t.events, t.err
}
