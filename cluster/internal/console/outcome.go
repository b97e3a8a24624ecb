package console

// This file tells what has come of an action. The script asks again and again, so no request waits for a job.
// The answers come from the cluster's state, and so stay true if the answer to the action itself was lost.

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/access"
	"github.com/lockerd/lockerd/cluster/internal/question"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/transport"
)

// outcome is the answer to GET /console/outcome.
type outcome struct {
	State string `json:"state"`
	Text  string `json:"text"` // printable
}

// The values of outcome.State. The script asks until it is done or unproven.
const (
	underWay  = "pending"
	stuck     = "stuck"     // a person must act
	untouched = "untouched" // the action has had no effect
	unproven  = "unproven"  // the holds have ended, and their jobs may still run
	done      = "done"
)

func outcomeOf(state, format string, args ...any) outcome {
	return outcome{state, fmt.Sprintf(format, args...)}
}

func outcomeURL(about url.Values) string { return "/console/outcome?" + about.Encode() }

func (c *Console) serveOutcome(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithTimeoutCause(r.Context(), clusterWait, fmt.Errorf("no answer within %v", clusterWait))
	defer cancel()
	who, err := c.identify(r.WithContext(ctx))
	about := r.URL.Query()
	name := about.Get("name")
	id, _ := strconv.ParseUint(about.Get("id"), 10, 64) // no hold or order has the number 0
	isKnown := about.Get("of") == "thaw" || name != "" && slices.Contains([]string{"break", "forget"}, about.Get("of"))
	var o outcome
	switch {
	case access.IsDenied(err): // this comes first, because lockctl console tests its token with an empty query
		writeJSON(w, http.StatusUnauthorized, api.Failure{Error: err.Error()})
		return
	case !isKnown || len(name) > schema.MaxName:
		writeJSON(w, http.StatusBadRequest, api.Failure{Error: "the query names no action"})
		return
	case err != nil:
	case about.Get("of") == "break":
		o, err = c.breakOutcome(ctx, c.control.Visibility(who), readBrokenHold(about, id))
	case about.Get("of") == "forget":
		o, err = c.forgetOutcome(ctx, c.control.Visibility(who), name, about.Get("boot"))
	default:
		o, err = c.thawOutcome(ctx, id)
	}
	if err != nil {
		o = outcomeOf(underWay, "The result is not known yet: %s.", transport.Printable(err.Error()))
	}
	writeJSON(w, http.StatusOK, o)
}

func writeJSON(w http.ResponseWriter, code int, v any) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(code)
	_ = json.NewEncoder(w).Encode(v) // if this fails, the client has gone
}

func (c *Console) forgetOutcome(ctx context.Context, visibility access.Visibility, host, boot string) (outcome, error) {
	a, err := c.node.Inquire(ctx, question.Question{Topic: question.Hosts, Visibility: visibility})
	if err != nil {
		return outcome{}, err
	}
	name := shortName(host)
	if !slices.ContainsFunc(a.Hosts, func(h api.Host) bool { return transport.FromUTF8(h.Name) == host && h.Boot == boot && h.Holds > 0 }) {
		const caveat = "If the host is only cut off, their jobs may still run."
		if visibility != nil {
			return outcomeOf(unproven, "The holds of %s that you may see have ended. Lock rules may hide others. %s", name, caveat), nil
		}
		return outcomeOf(unproven, "The holds of %s have ended. %s", name, caveat), nil
	}
	a, err = c.node.Inquire(ctx, question.Question{Topic: question.Locks, Visibility: visibility, Host: host})
	var parts []string
	var left int64
	// After a forget, a hold stays only for its failover time. One without that time ends for another reason, such as a break.
	for _, h := range keep(a.Locks.Holds, func(h api.Hold) bool { return h.Ending != nil && h.Failover != 0 }) {
		parts, left = append(parts, partsOf(h)...), max(left, h.Ending.Left)
	}
	if left <= 0 {
		return outcomeOf(untouched, "%s still has its holds: press Forget again.", name), err
	}
	return outcomeOf(underWay, "%s still holds %s for up to %v, until its jobs must have paused. If it is certainly down, press Break now on each hold.",
		name, elide(joined(parts), 2*maxPhrase), span(left)), err
}

func (c *Console) thawOutcome(ctx context.Context, id uint64) (outcome, error) {
	list, err := c.node.Orders(ctx, true)
	i := slices.IndexFunc(list, func(o api.OrderInfo) bool { return o.ID == id })
	switch {
	case i < 0:
		return outcomeOf(done, "Order %d is no longer open.", id), err
	case list[i].State == api.OrderThawing:
		return outcomeOf(underWay, "Order %d is thawing: %s.", id, nodeStates(list[i])), err
	case list[i].State != api.OrderClosed:
		return outcomeOf(untouched, "Order %d is still open: press Thaw again.", id), err
	}
	if slices.ContainsFunc(list[i].Nodes, func(n api.OrderNode) bool { return reportedState(n) == "unknown" }) {
		return outcomeOf(stuck, "Order %d has ended, but a node has not reported its thaw, so check its host: %s.", id, nodeStates(list[i])), err
	}
	return outcomeOf(done, "Order %d has ended: %s.", id, nodeStates(list[i])), err
}

// reportedState is the state of a node's part, without the thaw that the cluster only assumes of a node that is gone.
func reportedState(n api.OrderNode) string {
	if n.Cause == "gone" {
		return "unknown"
	}
	return n.State
}

// nodeStates says what each node has reported.
func nodeStates(o api.OrderInfo) string {
	parts := describe(o.Nodes, topParts, func(n api.OrderNode) string { return shortName(n.Node) + " is " + shortName(reportedState(n)) })
	if parts.More > 0 {
		parts.Rows = append(parts.Rows, fmt.Sprintf("and lockctl orders --all lists %d more", parts.More))
	}
	return strings.Join(parts.Rows, ", ")
}
