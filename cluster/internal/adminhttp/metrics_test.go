package adminhttp

import (
	"context"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/nodetest"
)

// fixedStatus is a node that always reports the same status.
type fixedStatus struct {
	*adminFake
	status api.Status
}

func (n fixedStatus) Report(context.Context, bool) (api.Status, error) { return n.status, nil }

func TestMetricsShowAFullDisk(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		status api.Status
		want   []string
	}{
		{api.Status{Ready: true, DiskFree: 9000}, []string{"disk_low 0", "ready 1", "disk_free_bytes 9000"}},
		{api.Status{DiskLow: true, DiskFree: 5}, []string{"disk_low 1", "ready 0", "disk_free_bytes 5"}},
		{api.Status{Reason: "no leader"}, []string{"disk_low 0", "ready 0"}},
	} {
		w := httptest.NewRecorder()
		n := fixedStatus{&adminFake{Node: nodetest.New(t)}, c.status}
		New(n, nil, hclog.NewNullLogger()).Handler.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/metrics", nil))
		for _, want := range c.want {
			if !strings.Contains(w.Body.String(), "\nlockerd_"+want+"\n") {
				t.Errorf("with the status %+v: the metrics lack lockerd_%s", c.status, want)
			}
		}
	}
}
