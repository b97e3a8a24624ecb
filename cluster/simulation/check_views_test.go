package simulation

import (
	"context"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"time"

	"github.com/lockerd/lockerd/cluster"
	"github.com/lockerd/lockerd/cluster/api"
)

// This file judges what an operator reads during the faults: lockctl expect, lockctl locks --host, and the digests of
// lockctl status. An answer must be true at some moment between the question and its arrival.

// look changes nothing.
func (b blow) look() {
	j, asked := b.job, time.Now()
	query := url.Values{"lock": {j.lock}}
	if j.jobName() != "" {
		query.Set("job", j.jobName())
	}
	b.onSomeNode(func(ctx context.Context, n *simNode) {
		service, answered := n.askService(ctx, query)
		if answered {
			b.locked(func() { b.judgeService(service, asked) })
		}
		listed, err := n.LocksOn(ctx, b.host.name)
		if err == nil {
			b.locked(func() { b.host.judgeList(listed, asked) })
		}
		b.compareServers(ctx)
	})
}

func (n *simNode) askService(ctx context.Context, query url.Values) (s api.Service, answered bool) {
	answer := httptest.NewRecorder()
	request := httptest.NewRequestWithContext(ctx, http.MethodGet, "http://localhost/v1/service?"+query.Encode(), nil)
	cluster.NewHTTPServer(n.Node, testLogger(n.Name())).Handler.ServeHTTP(answer, request)
	err := json.Unmarshal(answer.Body.Bytes(), &s)
	return s, err == nil && answer.Code == http.StatusOK
}

// judgeService needs f.mu, like judgeList.
func (f *fates) judgeService(s api.Service, asked time.Time) {
	f.reached["site expect"] = true
	mayRun, mustRun, mayStandBy := 0, 0, 0
	for _, h := range f.recentHolds(asked) {
		j := h.job
		hasEnded := h.over && h.ended.Before(asked)
		if hasEnded || j.jobName() != s.Job || !slices.Contains(h.Locks, s.Lock) {
			continue
		}
		if !h.wasEndingInTable(asked) {
			mayRun++
		}
		isSteady := h.stands() && h.lost.IsZero() && asked.Sub(h.granted) > reactionTime && h.Unsure() == ""
		if isSteady && h.isWell() && j.failover && j.parent == nil && commandRuns(j) {
			mustRun++
		}
	}
	for _, j := range f.allJobs {
		hasWaited := j.mayBeQueued() || !later(j.began, j.vanished).Before(asked.Add(-askTime))
		isStopped := j.host.drained.hasBeenSo(asked.Add(-tick))
		if j.request.Standby && j.jobName() == s.Job && j.lock == s.Lock && hasWaited && !isStopped {
			mayStandBy++
		}
	}
	switch {
	case s.Running > mayRun, s.Standbys > mayStandBy:
		f.fail(s.Lock, "FALSE OK: at most %d jobs run and %d stand by, but expect says %+v", mayRun, mayStandBy, s)
	case s.Running < mustRun:
		f.fail(s.Lock, "FALSE ALARM: at least %d jobs run, but expect says %+v", mustRun, s)
	}
}

// wasEndingInTable is false if only the holder's clock has reached the limit. The table's clock skips outages.
func (h *holdFate) wasEndingInTable(at time.Time) bool {
	return h.toldToEnd().Before(at) && !h.lost.IsZero() && h.lost.Before(at)
}

func (h *fateHost) judgeList(listed api.Locks, asked time.Time) {
	for _, hold := range h.recentHolds(time.Time{}) {
		j := hold.job
		isListed := slices.ContainsFunc(listed.Holds, func(l api.Hold) bool { return l.Fence == uint64(hold.Fence) })
		isOnHost := hold.Process.Host == h.name && !hold.Details().Reserved // otherwise it only stays for its guests
		isOnDisk := hold.Suspended != nil
		switch {
		case isListed && (j.host != h || hold.endedOrNow().Before(asked)), isListed && isOnDisk && hold.toldLast.Before(asked):
			h.fail(j.lock, "WRONG NEWS: the list of %s has the hold of %s", h, j)
		case !isListed && hold.stands() && hold.granted.Before(asked) && isOnHost && !isOnDisk:
			h.fail(j.lock, "WRONG NEWS: the list of %s lacks the hold of %s", h, j)
		}
	}
}

// compareServers wants the same table on all servers that have applied the same entries, whether from the log or from a snapshot.
func (f *fates) compareServers(ctx context.Context) {
	var earlier []api.Status
	for _, h := range f.hostsOf(serverHost) {
		var n *simNode
		f.locked(func() { n = h.node })
		if n == nil {
			continue
		}
		s, err := n.Report(ctx, true)
		if err != nil {
			continue
		}
		if slices.ContainsFunc(earlier, func(e api.Status) bool { return e.Index == s.Index && e.Digest != s.Digest }) {
			f.locked(func() { f.fail("", "INCONSISTENT: %s has another table than its peers after entry %d", h, s.Index) })
		}
		earlier = append(earlier, s)
	}
}
