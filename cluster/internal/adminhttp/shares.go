package adminhttp

import (
	"context"
	"fmt"
	"net/http"
	"slices"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/health"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/transport"
)

// hasOwnRoom reports whether a request has come through the admin socket. Such a request counts for no
// limit of the HTTP port, so that an administrator can act while others have used them up.
func hasOwnRoom(r *http.Request) bool {
	c := connected(r)
	return c.OnSocket() && c.IsAdmin()
}

// semaphoreFor returns the semaphore that a request must take.
func semaphoreFor(r *http.Request, shared chan struct{}) chan struct{} {
	if hasOwnRoom(r) {
		return make(chan struct{}, 1)
	}
	return shared
}

// seesAllLocks reports whether the sender of a request may learn the names of all locks and their users.
func (p *webPort) seesAllLocks(r *http.Request) bool {
	who := connected(r)
	if p.access.HidesLocks() || p.access.HTTPIsPrivate() && who.IsStranger() {
		who, _ = p.identify(r) // after an error, who lacks the token's rights
	}
	shut := p.checkHost(r) != nil || p.access.HTTPIsPrivate() && who.IsStranger()
	return !shut && (!p.access.HidesLocks() || who.IsAdmin())
}

// forViewer names the users in the problems with shares, or removes them if the sender of r may not see them.
// It also removes the holds of problems, unless every lock is visible.
func (p *webPort) forViewer(r *http.Request, s api.Status) api.Status {
	s.Problems = slices.Clone(s.Problems)
	for i, v := range s.Problems {
		switch {
		case v.Share == nil:
		case p.seesAllLocks(r):
			s.Problems[i] = health.Named(v)
		default:
			s.Problems[i].Share = nil
		}
		// With lock rules, seesAllLocks would wait for a leader, and the status must answer without one.
		if v.Holds != nil && (p.access.HidesLocks() || !p.seesAllLocks(r)) {
			s.Problems[i].Holds = nil
		}
	}
	return s
}

var (
	capacityUsed = runSeries("capacity_used_ratio", "How full a table is that all users fill together. At 1, all users are refused.", "table")
	shareUsed    = runSeries("share_used_ratio", "How much of a share the largest user has; present only while lockctl status warns. At 1, this user is refused.", "table", "user", "prefix")
)

func collectShares(ch chan<- prometheus.Metric, s api.Status) {
	for _, c := range s.Capacities {
		ch <- prometheus.MustNewConstMetric(capacityUsed, prometheus.GaugeValue, float64(c.Used)/float64(max(c.Max, 1)), c.Table)
	}
	seen := make(map[string]bool) // an agent may have its own problem with a table, and the leader's
	for _, p := range s.Problems {
		if v := p.Share; v != nil && !seen[v.Table] {
			seen[v.Table] = true
			ch <- prometheus.MustNewConstMetric(shareUsed, prometheus.GaugeValue, float64(v.Used)/float64(max(v.Max, 1)), v.Table, v.User, v.Prefix)
		}
	}
}

// unschedule answers POST /v1/unschedule.
func (p *webPort) unschedule(w http.ResponseWriter, r *http.Request) {
	var req api.UnscheduleRequest
	who, ok := p.readAdminRequest(w, r, &req)
	if !ok {
		return
	}
	c := schema.DropSchedules{User: transport.FromUTF8(req.User), Prefix: transport.FromUTF8(req.Prefix), By: who.Actor(), DryRun: req.DryRun}
	err := schema.Validate(c)
	if err != nil {
		fail(w, http.StatusBadRequest, err)
		return
	}
	ctx, cancel := context.WithTimeoutCause(r.Context(), httpWait, fmt.Errorf("no answer within %v", httpWait))
	defer cancel()
	res, err := p.node.Submit(ctx, c)
	p.log.Info("unschedule", "user", transport.Excerpt(c.User), "prefix", transport.Excerpt(c.Prefix), "dry_run", c.DryRun,
		"names", res.Place, "who", who.String(), "from", who.From, "error", err)
	switch {
	case err != nil:
		failAdmin(w, fmt.Errorf("the schedules may or may not have been dropped: %w", err))
	case res.Code == schema.Refused:
		failAdmin(w, Refusal(res.Reason))
	default:
		answer(w, http.StatusOK, api.UnscheduleAnswer{Count: res.Place, Locks: append([]string{}, transport.ListToUTF8(res.Locks)...)})
	}
}
