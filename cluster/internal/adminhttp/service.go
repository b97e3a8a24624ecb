package adminhttp

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"strconv"

	"github.com/lockerd/lockerd/cluster/internal/view"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/transport"
)

// service answers GET /v1/service?lock=NAME[&job=JOB][&user=USER][&min_age_ms=N].
func (p *webPort) service(w http.ResponseWriter, r *http.Request) {
	who, ok := p.caller(w, r)
	if !ok {
		return
	}
	q, err := serviceQuery(r)
	if err != nil {
		fail(w, http.StatusBadRequest, err)
		return
	}
	err = p.access.MayAsk(who, []string{string(q.Lock)})
	if err != nil {
		failNode(w, err)
		return
	}
	ctx, cancel := context.WithTimeout(r.Context(), httpWait)
	defer cancel()
	s, err := p.node.Service(ctx, q)
	if err != nil {
		failNode(w, err)
		return
	}
	answer(w, http.StatusOK, s)
}

func serviceQuery(r *http.Request) (q view.ServiceQuery, err error) {
	lock, user := transport.FromUTF8(r.URL.Query().Get("lock")), transport.FromUTF8(r.URL.Query().Get("user"))
	job, age := cmp.Or(transport.FromUTF8(r.URL.Query().Get("job")), lock), r.URL.Query().Get("min_age_ms")
	minAge, err := strconv.ParseUint(cmp.Or(age, "0"), 10, 63)
	if err != nil {
		return q, fmt.Errorf("min_age_ms=%q: wants a number of milliseconds", transport.Excerpt(age))
	}
	q = view.ServiceQuery{Lock: []byte(lock), Job: []byte(job), User: []byte(user), MinAge: schema.Millis(minAge)}
	return q, schema.Validate(schema.Acquire{Locks: []string{lock}, Owner: user, Call: schema.Call{Name: job, Digest: 1}})
}
