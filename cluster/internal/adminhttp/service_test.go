package adminhttp

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/cluster/internal/history"
	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/cluster/internal/view"
	"github.com/lockerd/lockerd/fsm/schema"
)

type manyServices struct{ *adminFake }

func (manyServices) Runs() *history.Runs {
	r := &history.Runs{MoreServices: 4}
	for i := range maxLockLabels + 3 {
		r.Services = append(r.Services, &view.ServiceCount{Lock: "gpu", Job: fmt.Sprint("\xff", i), Running: 1})
	}
	return r
}

func TestMetricsCountTheRunningJobsThatTheyOmit(t *testing.T) {
	w := httptest.NewRecorder()
	n := manyServices{&adminFake{Node: nodetest.New(t)}}
	New(n, nil, hclog.NewNullLogger()).Handler.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "http://localhost/metrics", nil))
	named := strings.Count(w.Body.String(), "\nlockerd_job_running{")
	if named != maxLockLabels || !strings.Contains(w.Body.String(), "\nlockerd_job_running_omitted 7\n") {
		t.Errorf("the metrics name %d jobs; want %d, and 7 omitted", named, maxLockLabels)
	}
}

func FuzzServiceQuery(f *testing.F) {
	for _, seed := range []string{"", "lock=a", "lock=a&min_age_ms=-1", "lock=a&job=" + strings.Repeat("x", schema.MaxName+1)} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, query string) {
		q, err := serviceQuery(&http.Request{URL: &url.URL{RawQuery: query}})
		isSound := len(q.Lock) > 0 && len(q.Job) > 0 && max(len(q.Lock), len(q.Job)) <= schema.MaxName && int64(q.MinAge) >= 0
		if err == nil && !isSound {
			t.Errorf("%q is accepted as %+v", query, q)
		}
	})
}
