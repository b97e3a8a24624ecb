package workload

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/jepsen/internal/gen"
	"github.com/lockerd/lockerd/jepsen/internal/history"
)

// Site is a node as the workload "freeze" sees it. Each site has two targets that orders can
// freeze: the node's volume, and a helper process that runs [Prober].
type Site struct {
	Node   string
	Admin  string // the admin socket
	Volume string // the volume's mount point in the harness's mount namespace

	pid int // pid of the prober that orders can freeze
}

// freezeClients is the number of clients that send freeze orders. The others take locks.
const freezeClients = 2

// freezeRecord is a node's report about an order.
type freezeRecord struct {
	ID     uint64 `json:"id"`
	State  string `json:"state"`
	Reason string `json:"reason"`
	Text   string `json:"reason_text"`
	Error  string `json:"error"`
	Nodes  []struct {
		Node  string `json:"node"`
		Cause string `json:"cause"`
	} `json:"nodes"`
}

// selfThawed lists the nodes that thawed without being asked, and why.
func (r freezeRecord) selfThawed() string {
	var all []string
	for _, n := range r.Nodes {
		if n.Cause != "asked" {
			all = append(all, n.Node+" "+n.Cause)
		}
	}
	return strings.Join(all, ", ")
}

// ending is the way in which a client ends a freeze.
type ending int

const (
	endAsked    ending = iota // it asks for a thaw
	endDeadline               // it waits for the deadline
	endVanish                 // its connection breaks
	endGuard                  // it kills a guard process, and then asks for a thaw
)

// freeze orders a freeze on one node or on all, and ends it in a random way.
func (c *Client) freeze(ctx context.Context, a gen.Action) error {
	// In a history, an operation with an unknown outcome must be the last one of its process.
	// Many orders have an unknown outcome, so each order gets a process number of its own.
	c.newIdentity()
	timeout := time.Duration(1+c.rng.IntN(4)) * time.Second
	end := []ending{endAsked, endAsked, endAsked, endDeadline, endVanish, endGuard}[c.rng.IntN(6)]
	attached := end == endVanish || c.rng.IntN(4) > 0
	duration := time.Duration(c.rng.Int64N(int64(timeout)))
	action, spec, nodes, targets := c.target(a.Roll)
	request := map[string]any{"action": action, "spec": spec, "nodes": nodes, "timeout_ms": timeout.Milliseconds(), "attached": attached}
	if c.rng.IntN(4) == 0 {
		h, err := c.acquire(c.options(c.env.lockNames(a.Locks[:1])))
		if h == nil {
			return err
		}
		defer c.release(h)
		request["fence"] = h.Fence
	}
	f := &freezeOrder{
		c: c, site: c.env.Sites[c.rng.IntN(len(c.env.Sites))],
		template: history.Op{Process: c.process, F: history.Freeze, Locks: targets, Owner: c.user, Limit: timeout, Value: action},
	}
	f.add(history.Invoke, history.Freeze)
	f.run(ctx, request, attached, end, duration)
	return nil
}

// target chooses what to freeze: the volumes of all nodes or of one, or a process of one node. roll
// is a random number in [0, 1).
func (c *Client) target(roll float64) (action string, spec any, nodes, targets []string) {
	sites := c.env.Sites
	if roll >= 0.5 {
		i := c.rng.IntN(len(sites))
		sites = sites[i : i+1]
	}
	action, spec = "fsfreeze", map[string]any{"mounts": []string{c.env.Data}}
	kind := "fs:"
	if roll >= 0.75 {
		action, kind = "freeze", "process:"
		spec = map[string]any{"targets": []any{map[string]any{"kind": "processes", "pids": []int{sites[0].pid}}}}
	}
	for _, s := range sites {
		nodes, targets = append(nodes, s.Node), append(targets, kind+s.Node)
	}
	return action, spec, nodes, targets
}

// freezeOrder is an order that a client has sent.
type freezeOrder struct {
	c        *Client
	site     *Site
	template history.Op // the fields that all history lines of this order share
}

func (f *freezeOrder) add(t history.Type, kind string) {
	op := f.template
	op.Type, op.F = t, kind
	f.c.env.Rec.Add(op)
}

// finish records how an order ended.
func (f *freezeOrder) finish(t history.Type, value, text string) {
	f.template.Value, f.template.Error = value, text
	f.add(t, history.Freeze)
}

// run sends the order, and records its progress. When the targets are frozen, run waits for
// duration, and then ends the freeze as the parameter end says. If attached is set, the order also
// ends when its connection closes.
func (f *freezeOrder) run(ctx context.Context, request any, attached bool, end ending, duration time.Duration) {
	life, vanish := context.WithCancel(context.Background())
	defer vanish()
	lines, err := f.site.order(life, request)
	switch {
	case errors.Is(err, errNotAccepted):
		f.finish(history.Fail, "refused", err.Error())
		return
	case err != nil:
		f.finish(history.Info, "", err.Error())
		return
	}
	r, ok := await(context.Background(), lines, opTime, "frozen")
	f.template.Order = r.ID
	switch {
	case !ok:
		vanish()
		f.finish(history.Info, "", "no further report about the order")
		return
	case r.State != "frozen":
		f.finish(history.Fail, r.Reason, r.Text)
		return
	}
	f.add(history.Info, history.Frozen)
	if end == endDeadline {
		duration = f.template.Limit + opTime // long enough for the order's deadline to come first
	}
	closed := false
	if attached {
		r, closed = await(ctx, lines, duration, "closed")
	} else {
		_ = ctxtime.Sleep(ctx, duration) // returns early if the run ends
	}
	switch {
	case closed:
		f.finish(history.OK, r.Reason, r.selfThawed())
		return
	case end == endVanish:
		f.add(history.Info, history.Thaw)
		vanish()
		f.finish(history.Info, "vanished", "")
		return
	case end == endGuard:
		killGuard(f.c)
	}
	f.add(history.Info, history.Thaw)
	answer, err := f.site.thaw(life, f.template.Order)
	switch {
	case attached:
		r, _ = await(context.Background(), lines, opTime, "closed")
	case err == nil && len(answer) > 0:
		r = answer[0]
	}
	switch {
	case r.State == "closed":
		f.finish(history.OK, r.Reason, r.selfThawed())
	case err != nil:
		f.finish(history.Info, "", err.Error())
	default:
		f.finish(history.Info, "", "no report about the end of the order")
	}
}

// await reads reports of an order until the order is in the given state, or closed. It returns
// the latest report. ok is false if the timeout, ctx or the stream ends first.
func await(ctx context.Context, lines <-chan freezeRecord, timeout time.Duration, state string) (last freezeRecord, ok bool) {
	limit := time.NewTimer(timeout)
	defer limit.Stop()
	for {
		select {
		case r, open := <-lines:
			if !open {
				return last, false
			}
			if last = r; r.State == state || r.State == "closed" {
				return r, true
			}
		case <-limit.C:
			return last, false
		case <-ctx.Done():
			return last, false
		}
	}
}

// errNotAccepted says that the node certainly did not accept the order.
var errNotAccepted = errors.New("the order was not accepted")

func (s *Site) client() *http.Client {
	return &http.Client{Transport: &http.Transport{
		DisableKeepAlives: true,
		DialContext:       func(context.Context, string, string) (net.Conn, error) { return DialRelay(s.Admin) },
	}}
}

func (s *Site) post(ctx context.Context, path string, body any) (*http.Response, error) {
	b, err := json.Marshal(body)
	if err != nil {
		return nil, err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://node"+path, bytes.NewReader(b))
	if err != nil {
		return nil, err
	}
	req.Header.Set("Content-Type", "application/json")
	resp, err := s.client().Do(req)
	if err != nil || resp.StatusCode == http.StatusOK {
		return resp, err
	}
	defer resp.Body.Close()
	var f freezeRecord
	_ = json.NewDecoder(resp.Body).Decode(&f) // the reason may be missing
	if resp.StatusCode == http.StatusConflict {
		return nil, fmt.Errorf("%w: %s", errNotAccepted, f.Error)
	}
	return nil, fmt.Errorf("%s: %s", resp.Status, f.Error)
}

// order sends an order. The channel gets the reports about it until the stream ends.
func (s *Site) order(ctx context.Context, request any) (<-chan freezeRecord, error) {
	opening, cancel := context.WithCancel(ctx)
	timer := time.AfterFunc(opTime, cancel)
	resp, err := s.post(opening, "/v1/orders", request)
	timer.Stop()
	if err != nil {
		cancel()
		return nil, err
	}
	lines := make(chan freezeRecord, 64) // an order goes through fewer than 64 states
	go func() {
		defer cancel()
		defer close(lines)
		defer resp.Body.Close()
		for sc := bufio.NewScanner(resp.Body); sc.Scan(); {
			var r freezeRecord
			if json.Unmarshal(sc.Bytes(), &r) == nil && r.ID > 0 {
				select {
				case lines <- r:
				default:
					return
				}
			}
		}
	}()
	return lines, nil
}

func (s *Site) thaw(ctx context.Context, id uint64) ([]freezeRecord, error) {
	ctx, cancel := context.WithTimeout(ctx, opTime)
	defer cancel()
	resp, err := s.post(ctx, "/v1/orders/thaw", map[string]any{"id": id})
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	var all struct {
		Orders []freezeRecord `json:"orders"`
	}
	err = json.NewDecoder(resp.Body).Decode(&all)
	return all.Orders, err
}

// guardName is the name of the processes that guard freezes.
const guardName = "freezer-guard"

// killGuard kills a random guard process, of any node and order.
func killGuard(c *Client) {
	paths, _ := filepath.Glob("/proc/[0-9]*/cmdline") // the pattern is valid
	var pids []int
	for _, p := range paths {
		if b, err := os.ReadFile(p); err == nil && strings.HasPrefix(string(b), guardName) {
			if pid, err := strconv.Atoi(filepath.Base(filepath.Dir(p))); err == nil {
				pids = append(pids, pid)
			}
		}
	}
	if len(pids) == 0 {
		return
	}
	pid := pids[c.rng.IntN(len(pids))]
	c.env.Rec.Add(history.Op{Process: history.Nemesis, Type: history.Info, F: history.GuardKilled, Value: strconv.Itoa(pid)})
	_ = syscall.Kill(pid, syscall.SIGKILL) // it may have just ended
}
