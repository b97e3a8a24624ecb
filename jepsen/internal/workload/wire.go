package workload

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/jepsen/internal/history"
)

// This file speaks the line protocol directly, as the clients of IPC::Locker do. Each request gets
// its own connection, and is sent once. If the connection breaks, the outcome is unknown.
// (IPC::Locker reports "not locked" in that case.)

const (
	// wireTime is how long a wireClient waits for an answer. It is shorter than the time after
	// which the check "nobody waits in vain" counts a waiter as starved. With a longer time, that check
	// could blame the cluster for a delay that only the client's own node has caused.
	wireTime = 10 * time.Second

	maxWireReply = 64 << 10 // bytes
)

// errUnsent says that the request certainly reached no server.
var errUnsent = errors.New("no server accepted a connection")

// wireClient sends requests in the line protocol.
type wireClient struct {
	hosts []string
	dial  func(ctx context.Context, addr string) (net.Conn, error)
	// proto is 1 for the original protocol, and 2 for the one with fences.
	proto   int
	waiting func()
}

// wireReply is the status block that answers a request.
type wireReply struct {
	owner  string
	locked bool
	locks  []string
	fence  uint64
	fault  string // text of the "error" line
}

// request connects to the first server that accepts, sends settings and a verb, and reads the
// answer. After any error but errUnsent the outcome is unknown.
func (w *wireClient) request(ctx context.Context, settings []string, verb string) (r wireReply, err error) {
	ctx, cancel := context.WithTimeout(ctx, wireTime)
	defer cancel()
	c, err := w.connect(ctx)
	if err != nil {
		return r, err
	}
	defer c.Close()
	end, _ := ctx.Deadline()
	if err := c.SetDeadline(end); err != nil {
		return r, err
	}
	if w.proto > 1 {
		settings = append([]string{fmt.Sprint("proto ", w.proto)}, settings...)
	}
	text := strings.Join(settings, "\n") + "\n" + verb + "\n\nEOF\n\n"
	if _, err := io.WriteString(c, text); err != nil {
		return r, fmt.Errorf("send: %w", err)
	}
	return w.readReply(c)
}

func (w *wireClient) connect(ctx context.Context) (net.Conn, error) {
	for _, h := range w.hosts {
		attempt, cancel := context.WithTimeout(ctx, connectTimeout)
		c, err := w.dial(attempt, h)
		cancel()
		if err == nil {
			return c, nil
		}
	}
	return nil, errUnsent
}

// readReply reads a complete status block. It begins with "owner" or "error", and ends with an
// empty line.
func (w *wireClient) readReply(c io.Reader) (r wireReply, err error) {
	begun := false
	lines := bufio.NewScanner(io.LimitReader(c, maxWireReply))
	for lines.Scan() {
		word, rest, _ := strings.Cut(lines.Text(), " ")
		rest = strings.TrimSpace(rest)
		switch word {
		case "":
			if begun {
				return r, nil
			}
		case "owner":
			r.owner, begun = rest, true
		case "locked":
			r.locked = rest == "1"
		case "lockname":
			r.locks = append(r.locks, rest)
		case "fence":
			if r.fence, err = strconv.ParseUint(rest, 10, 64); err != nil {
				return r, fmt.Errorf("read the fence of a reply: %w", err)
			}
		case "error":
			r.fault, begun = rest, true
		case "print_waiting":
			if w.waiting != nil {
				w.waiting()
			}
		}
	}
	if err := lines.Err(); err != nil {
		return r, fmt.Errorf("the connection broke: %w", err)
	}
	return r, fmt.Errorf("the connection broke: %w", io.ErrUnexpectedEOF)
}

// wire returns a client for the line protocol in version proto.
func (c *Client) wire(proto int) *wireClient {
	return &wireClient{hosts: c.options(nil).Hosts, dial: c.env.dial, proto: proto}
}

// dial connects from the clients' host.
func (e *Env) dial(ctx context.Context, addr string) (c net.Conn, err error) {
	connect := func() error {
		var d net.Dialer
		c, err = d.DialContext(ctx, "tcp", addr)
		return err
	}
	if e.Far != nil {
		err = e.Far(connect)
	} else {
		err = connect()
	}
	return c, err
}

// settingsOf returns the lines that describe a request.
func settingsOf(o client.Options, host string) []string {
	block := "1"
	if o.Try {
		block = "0"
	}
	lines := []string{"user " + o.User, "locks " + strings.Join(o.Locks, " "), "block " + block}
	if o.HoldLimit > 0 {
		lines = append(lines, fmt.Sprint("timeout ", o.HoldLimit.Seconds()))
	}
	if o.WaitLimit > 0 {
		lines = append(lines, fmt.Sprint("wait ", o.WaitLimit.Seconds()))
	}
	if o.Autounlock {
		lines = append(lines, "autounlock 1", fmt.Sprint("pid ", o.PID), "hostname "+host)
	}
	switch {
	case o.All:
		lines = append(lines, "choice all")
	case o.Shared:
		lines = append(lines, "mode shared")
	case o.Slots > 0:
		lines = append(lines, fmt.Sprint("mode slots ", o.Slots))
	}
	return lines
}

// wireLock sends one LOCK request, with protocol version proto.
func (c *Client) wireLock(o client.Options, call history.Op, proto int) (*Hold, error) {
	call.Proto = proto
	w := c.wire(proto)
	process := c.process
	w.waiting = func() {
		c.env.Rec.Add(history.Op{Process: process, Type: history.Info, F: history.Queued, Locks: o.Locks, Owner: o.User})
	}
	call.Type = history.Invoke
	c.env.Rec.Add(call)
	r, err := w.request(context.Background(), settingsOf(o, c.env.HostName), "LOCK")
	done := call
	word, _, _ := strings.Cut(r.fault, " ")
	switch {
	case errors.Is(err, errUnsent):
		done.Type, done.Error = history.Fail, history.Unsent
	case err != nil:
		done.Type, done.Error = history.Info, err.Error()
	case word == "refused":
		done.Type, done.Error = history.Fail, r.fault
	case r.fault != "":
		done.Type, done.Error = history.Info, r.fault
	case !r.locked && o.Try:
		done.Type, done.Error = history.Fail, history.Busy
	case !r.locked:
		done.Type, done.Error = history.Info, "not locked"
	default:
		done.Type, done.Locks, done.Fence = history.OK, r.locks, r.fence
	}
	c.env.Rec.Add(done)
	switch done.Type {
	case history.OK:
		return &Hold{Fence: r.fence, locks: r.locks, proto: proto}, nil
	case history.Info:
		if word == "timeout" {
			c.newIdentity() // the server has withdrawn the request, so no hold is left behind
		} else {
			c.abandon()
		}
	}
	return nil, nil
}

// wireUnlock sends one UNLOCK request.
func (c *Client) wireUnlock(h *Hold) {
	op := history.Op{
		Process: c.process, Type: history.Invoke, F: history.Release,
		Locks: h.locks, Owner: c.user, Fence: h.Fence, Proto: h.proto,
	}
	settings := []string{"user " + c.user, "locks " + strings.Join(h.locks, " ")}
	if h.proto > 1 {
		settings = append(settings, fmt.Sprint("fence ", h.Fence))
	}
	c.env.Rec.Add(op)
	r, err := c.wire(h.proto).request(context.Background(), settings, "UNLOCK")
	word, _, _ := strings.Cut(r.fault, " ")
	switch {
	case err != nil:
		// The hold may still exist: the outcome of the request is unknown, or the request was
		// not sent. This client does not retry.
		op.Type, op.Error = history.Info, err.Error()
	case word == "lost":
		op.Type, op.Error = history.Fail, "lost"
	case r.fault != "":
		op.Type, op.Error = history.Info, r.fault
	default:
		op.Type = history.OK
	}
	c.env.Rec.Add(op)
	if op.Type == history.Info {
		c.abandon()
	}
}

// wireRead sends one STATUS request, and returns the owner of a lock.
func (c *Client) wireRead(lock string, proto int) (owner string, err error) {
	op := history.Op{Process: c.process, Type: history.Invoke, F: history.Read, Locks: []string{lock}, Proto: proto}
	c.env.Rec.Add(op)
	r, err := c.wire(proto).request(context.Background(), []string{"user " + c.user + "-looks", "locks " + lock}, "STATUS")
	if err == nil && r.fault != "" {
		err = errors.New(r.fault)
	}
	op.Type, op.Owner = history.OK, r.owner
	if err != nil {
		op.Type, op.Error = history.Info, err.Error()
	}
	c.env.Rec.Add(op)
	if err != nil {
		// A read takes no lock, so there is nothing to abandon.
		c.process = c.env.process()
	}
	return r.owner, err
}
