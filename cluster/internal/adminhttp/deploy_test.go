package adminhttp

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/health"
	"github.com/lockerd/lockerd/cluster/internal/history"
	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/cluster/internal/view"
	"github.com/lockerd/lockerd/fsm/schema"
)

// The alert rules, the dashboard and the docs may only name series and labels that a server has.
func TestAlertsAndDashboardUseMetricsThatExist(t *testing.T) {
	_, s := fakeWeb(t)
	_, metrics := nodetest.Get(t, s.URL+"/metrics")
	crowded := fixedStatus{&adminFake{Node: nodetest.New(t)}, api.Status{
		Role: "leader", Servers: []api.ServerStatus{{Name: "n2", Lag: &api.Lag{}}},
		Capacities: []api.Capacity{{Table: "holds"}}, Problems: []api.Problem{{Share: &api.Share{Table: "holds"}}},
	}}
	w := httptest.NewRecorder()
	New(crowded, nil, hclog.NewNullLogger()).Handler.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "http://localhost/metrics", nil))
	metrics += w.Body.String()
	series, label := regexp.MustCompile(`(lockerd_\w+)(\{[^}]*\})?`), regexp.MustCompile(`\w+="[\w-]+"`)
	for _, file := range []string{"deploy/prometheus-alerts.yml", "deploy/grafana-dashboard.json", "docs/reference/monitoring.md"} {
		b, err := os.ReadFile("../../../" + file)
		if err != nil {
			t.Fatal(err)
		}
		if strings.HasSuffix(file, ".json") && !json.Valid(b) {
			t.Errorf("%s is not JSON", file)
		}
		used := series.FindAllStringSubmatch(strings.ReplaceAll(string(b), `\"`, `"`), -1)
		if len(used) < 10 {
			t.Errorf("%s names %d series, want at least 10", file, len(used))
		}
		for _, m := range used {
			for _, want := range append(label.FindAllString(m[2], -1), "") {
				if !regexp.MustCompile(`(?m)^` + m[1] + `\b.*` + want).MatchString(metrics) {
					t.Errorf("%s uses %s, which the metrics do not have", file, m[0])
				}
			}
		}
		for _, check := range health.Checks {
			if strings.HasSuffix(file, ".md") && !strings.Contains(string(b), "`"+check+"`") {
				t.Errorf("%s does not explain the check %s", file, check)
			}
		}
	}
}

func (*adminFake) Runs() *history.Runs {
	trouble := api.Job{Lock: "nightly", Open: []api.OpenFailure{{Last: api.Record{User: "ann"}}}, Overdue: true, OverdueHost: "h", Stuck: "unsure"}
	return &history.Runs{
		Schedules: []schema.Schedule{{Lock: "nightly", Runs: 2}}, Pools: []history.Pool{{Lock: "gpu"}}, Trouble: api.Jobs{Jobs: []api.Job{trouble}},
		Services: []*view.ServiceCount{{Lock: "scheduler", Job: "scheduler"}},
	}
}
