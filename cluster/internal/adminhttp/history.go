package adminhttp

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/access"
	"github.com/lockerd/lockerd/cluster/internal/history"
	"github.com/lockerd/lockerd/cluster/internal/question"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/transport"
)

const (
	defaultRecords = 1000

	// pageTime is the time after which a page of the history is sent, however few records it has.
	pageTime = 2 * time.Second

	// usageWait is longer than httpWait, because a sum may need the whole history.
	usageWait = 50 * time.Second

	// maxHistoryReads limits the memory of all queries together. Further ones wait.
	maxHistoryReads = 8
)

// historyRead is a request to read the history.
type historyRead struct {
	request       *http.Request
	who           access.Caller
	recent        bool
	named         bool
	source        history.Source
	continuations *history.Continuations
	query         history.Query
	admin         bool
	sees          func(locks []string) bool
}

// readHistory returns a handler that checks a request, and answers with the result of f.
func (p *webPort) readHistory(wait time.Duration, f func(context.Context, historyRead) (any, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		who, ok := p.caller(w, r)
		if !ok {
			return
		}
		q, err := historyQuery(r)
		recent, badFlag := flag(r, "recent")
		named, badNamed := flag(r, "named")
		err = cmp.Or(err, badFlag, badNamed)
		if err != nil {
			fail(w, http.StatusBadRequest, err)
			return
		}
		may := p.access.Sees
		if !q.Prefix {
			if may = p.access.MayLearn; failDenied(w, p.access.MayAsk(who, []string{string(q.Lock)})) {
				return
			}
		}
		sees := func(locks []string) bool { return !p.access.HidesLocks() || may(who, locks) }
		ctx, cancel := context.WithTimeoutCause(r.Context(), wait, fmt.Errorf("cannot read the history within %v: retry, or ask for a shorter period", wait))
		defer cancel()
		reads := semaphoreFor(r, p.historyReads)
		select {
		case reads <- struct{}{}:
			defer func() { <-reads }()
		case <-ctx.Done():
			failNode(w, context.Cause(ctx))
			return
		}
		v, err := f(ctx, historyRead{request: r, who: who, recent: recent, named: named, source: p.node.History, continuations: p.continuations(), query: q, admin: who.IsAdmin(), sees: sees})
		if errors.Is(err, history.ErrNoRun) {
			fail(w, http.StatusNotFound, err)
			return
		}
		if errors.Is(err, history.ErrTooManyLocks) {
			fail(w, http.StatusBadRequest, err)
			return
		}
		if err != nil {
			failNode(w, err)
			return
		}
		answer(w, http.StatusOK, v)
	}
}

// historyPage answers GET /v1/history.
func historyPage(ctx context.Context, h historyRead) (any, error) {
	page, size, began := api.History{Records: []api.Record{}}, 0, time.Now()
	all, err := h.source.Walk(ctx, h.query, func(r *history.Record) bool {
		if !h.sees(r.Locks) {
			return false
		}
		d, n := h.continuations.Describe(ctx, r, h.admin), len(page.Records)
		switch {
		case r.Kind == history.Gap && n > 0 && page.Records[n-1].Kind == api.RecordGap && page.Records[n-1].Began <= r.Ended:
			page.Records[n-1].Began = r.Began
		case !h.query.Failed || r.Kind == history.Gap || d.Failed:
			page.Records = append(page.Records, d)
		default:
			return false
		}
		return true
	}, func(p history.Page) bool {
		size += len(p.Data)
		return size < history.MaxPageBytes && time.Since(began) < pageTime
	})
	if page.Since, page.Stale = all.Since, all.Stale; !all.Done {
		page.Next = all.Next.String()
	}
	return page, err
}

// usage answers GET /v1/usage.
func usage(ctx context.Context, h historyRead) (any, error) {
	return h.source.Usage(ctx, history.Query{Lock: h.query.Lock, Since: h.query.Since, Until: h.query.Until}, h.sees)
}

// usages answers GET /v1/usages.
func (p *webPort) usages(ctx context.Context, h historyRead) (any, error) {
	status, err := p.node.Report(ctx, false)
	if err != nil {
		return nil, err
	}
	a, err := p.node.Inquire(ctx, question.Question{Topic: question.Queues, Prefix: string(h.query.Lock), Stale: status.LeaderID == ""})
	if err != nil {
		return nil, err
	}
	return h.source.Usages(ctx, history.Query{Lock: h.query.Lock, Since: h.query.Since, Until: h.query.Until}, a.Queues, h.sees)
}

func historyQuery(r *http.Request) (q history.Query, err error) {
	lock, prefix := r.URL.Query().Get("lock"), r.URL.Query().Get("prefix")
	q.Lock, q.Prefix = []byte(transport.FromUTF8(lock+prefix)), lock == ""
	q.Host, q.User = []byte(transport.FromUTF8(r.URL.Query().Get("host"))), []byte(transport.FromUTF8(r.URL.Query().Get("user")))
	if q.Since, err = moment("since", r.URL.Query().Get("since")); err != nil {
		return q, err
	}
	if q.Until, err = moment("until", r.URL.Query().Get("until")); err != nil {
		return q, err
	}
	if cursor := r.URL.Query().Get("cursor"); cursor != "" {
		if q.Cursor, err = history.ParseCursor(cursor); err != nil {
			return q, fmt.Errorf("cursor: %w", err)
		}
	}
	q.Failed, err = flag(r, "failed")
	if err != nil {
		return q, err
	}
	if r.URL.Path == "/v1/output" {
		fence, err := strconv.ParseUint(cmp.Or(r.URL.Query().Get("fence"), "0"), 10, 64)
		if err != nil {
			return q, errors.New("fence: wants the fence of a run")
		}
		q.Fence = schema.Fence(fence)
	}
	q.Limit, err = strconv.Atoi(cmp.Or(r.URL.Query().Get("limit"), "0"))
	switch {
	case err != nil || q.Limit < 0 || q.Limit > history.MaxLimit:
		return q, fmt.Errorf("limit: wants a number up to %d", history.MaxLimit)
	case lock == "" && (r.URL.Path == "/v1/usage" || r.URL.Path == "/v1/output"):
		return q, errors.New(`"lock" is missing: give the name of a lock`)
	case lock != "" && r.URL.Path == "/v1/usages":
		return q, errors.New("give a prefix, or ask /v1/usage for one lock")
	case lock != "" && prefix != "":
		return q, errors.New("give either lock or prefix")
	case len(q.Lock) > schema.MaxName:
		return q, fmt.Errorf("the name of a lock has at most %d bytes", schema.MaxName)
	case q.Until != 0 && q.Until < q.Since:
		return q, errors.New("until is before since")
	}
	q.Limit = cmp.Or(q.Limit, defaultRecords)
	return q, nil
}

// moment reads a time, and returns it in Unix milliseconds. Only an empty text gives 0.
func moment(name, text string) (int64, error) {
	if text == "" {
		return 0, nil
	}
	t, err := time.Parse(time.RFC3339, strings.Replace(text, " ", "+", 1)) // in a URL, an unescaped + is a blank
	if err != nil {
		return 0, fmt.Errorf("%s=%q: wants a time such as 2026-03-01T22:00:00Z", name, transport.Excerpt(text))
	}
	return max(t.UnixMilli(), 1), nil
}

// note adds an administrator's action to the history, after it has succeeded.
//
// An administrator's action is missing if the node that received the command stops before it has recorded the action.
func (p *webPort) note(who access.Caller, n schema.Note) {
	n.By = who.Actor()
	p.node.Note(n)
}
