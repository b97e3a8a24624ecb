package adminhttp

import (
	"context"
	"net/http"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/lockerd/lockerd/cluster/internal/access"
	"github.com/lockerd/lockerd/cluster/internal/health"
	"github.com/lockerd/lockerd/transport"
)

// metric is one series. Every scrape takes its value from the node's status.
type metric struct {
	desc  *prometheus.Desc
	kind  prometheus.ValueType
	value func(*api.Status) float64
}

func series(name, help string, kind prometheus.ValueType, value func(*api.Status) float64) metric {
	return metric{prometheus.NewDesc("lockerd_"+name, help, nil, nil), kind, value}
}

var serverLag = prometheus.NewDesc("lockerd_server_lag_seconds", "How long each server has lacked an entry of the leader's log. Only the leader reports this.", []string{"server", "id"}, nil)

// severities are the values of lockerd_health.
var severities = map[string]float64{api.Notice: 1, api.Warning: 2, api.Critical: 3}

// nodeCollector turns the node's status into metrics.
type nodeCollector struct {
	node   Node
	shown  func(api.Status) api.Status // removes what the scraper may not see
	build  *prometheus.Desc
	checks *prometheus.Desc
	ended  *prometheus.Desc // only servers report this
	all    []metric         // all nodes report these
	table  []metric         // only servers report these
}

func newNodeCollector(node Node) *nodeCollector {
	const gauge, counter = prometheus.GaugeValue, prometheus.CounterValue
	yes := func(b bool) float64 {
		if b {
			return 1
		}
		return 0
	}
	return &nodeCollector{
		node:   node,
		build:  prometheus.NewDesc("lockerd_build_info", "1, with the node's version and name.", []string{"version", "name"}, nil),
		checks: prometheus.NewDesc("lockerd_health", "Result of each health check: 0 fine, 1 notice, 2 warning, 3 critical. lockctl status says what to do.", []string{"check"}, nil),
		ended:  prometheus.NewDesc("lockerd_orders_ended_total", "Orders that have ended since the cluster began, by reason.", []string{"reason"}, nil),
		all: []metric{
			series("disk_free_bytes", "Free bytes on the disk with the data directory; -1 if the node has no data directory.", gauge, func(s *api.Status) float64 { return float64(s.DiskFree) }),
			series("disk_low", "1 if free disk space is too low: as leader, the node then refuses new locks.", gauge, func(s *api.Status) float64 { return yes(s.DiskLow) }),
			series("ready", "1 if the node can reach a leader and has enough disk space.", gauge, func(s *api.Status) float64 { return yes(s.Ready) }),
			series("is_leader", "1 if this node is the leader.", gauge, func(s *api.Status) float64 { return yes(s.Role == "leader") }),
			series("start_time_seconds", "When the node started, in seconds since 1970.", gauge, func(s *api.Status) float64 { return float64(s.Started.UnixNano()) / 1e9 }),
			series("servers", "Servers that the node knows of.", gauge, func(s *api.Status) float64 { return float64(len(s.Servers)) }),
			series("servers_reachable", "Servers that the node is connected to, including itself.", gauge, func(s *api.Status) float64 {
				n := 0
				for _, v := range s.Servers {
					if v.Reachable {
						n++
					}
				}
				return float64(n)
			}),
			series("last_backup_time_seconds", "When the node made its latest automatic backup, in seconds since 1970; 0 if it has made none.", gauge, func(s *api.Status) float64 { return float64(max(s.LastBackup.Unix(), 0)) }),
			series("raft_term", "The term: it grows with every election.", gauge, func(s *api.Status) float64 { return float64(s.Term) }),
		},
		table: []metric{
			series("raft_commit_index", "Last log entry known to be committed.", gauge, func(s *api.Status) float64 { return float64(s.Commit) }),
			series("raft_applied_index", "Last log entry applied to this node's table.", gauge, func(s *api.Status) float64 { return float64(s.Applied) }),
			series("commit_latency_seconds", "Average time to commit a log entry in the last one to two minutes; 0 on followers, or if there was no entry.", gauge, func(s *api.Status) float64 { return s.CommitMS / 1000 }),
			series("disk_write_seconds", "Average time to write to the log on disk in the last one to two minutes; 0 without writes.", gauge, func(s *api.Status) float64 { return s.DiskWriteMS / 1000 }),
			series("longest_wait_seconds", "The longest wait, apart from healthy standbys. In a pool, it counts since the waiter last moved up.", gauge, func(s *api.Status) float64 { return float64(s.LongestWaitMS) / 1000 }),
			series("locks", "Locks held or waited for.", gauge, func(s *api.Status) float64 { return float64(s.Counts.Locks) }),
			series("holds", "Holds.", gauge, func(s *api.Status) float64 { return float64(s.Counts.Holds) }),
			series("holds_silent", "Holds whose host is silent.", gauge, func(s *api.Status) float64 { return float64(s.Counts.Silent) }),
			series("holds_unwatched", "Holds that nothing would end if their jobs were killed.", gauge, func(s *api.Status) float64 { return float64(s.Counts.Unwatched) }),
			series("waits", "Requests queued.", gauge, func(s *api.Status) float64 { return float64(s.Counts.Waits) }),
			series("table_nodes", "Nodes that are registered in the table.", gauge, func(s *api.Status) float64 { return float64(s.Counts.Nodes) }),
			series("orders", "Orders that are open.", gauge, func(s *api.Status) float64 { return float64(s.Counts.Orders) }),
			series("grants_total", "Holds granted since the cluster was bootstrapped, restored or recovered.", counter, func(s *api.Status) float64 { return float64(s.Counts.Fence - s.Counts.Floor) }),
			series("queued_total", "Requests queued since the cluster was bootstrapped, restored or recovered.", counter, func(s *api.Status) float64 { return float64(s.Counts.Ticket - s.Counts.Floor) }),
		},
	}
}

// Describe implements prometheus.Collector.
func (c *nodeCollector) Describe(ch chan<- *prometheus.Desc) {
	ch <- c.build
	ch <- c.checks
	ch <- c.ended
	ch <- capacityUsed
	ch <- shareUsed
	ch <- serverLag
	for _, m := range append(c.all, c.table...) {
		ch <- m.desc
	}
}

// Collect implements prometheus.Collector.
func (c *nodeCollector) Collect(ch chan<- prometheus.Metric) {
	ctx, cancel := context.WithTimeout(context.Background(), httpWait)
	defer cancel()
	s, err := c.node.Report(ctx, false)
	if err != nil {
		ch <- prometheus.NewInvalidMetric(c.build, err)
		return
	}
	ch <- prometheus.MustNewConstMetric(c.build, prometheus.GaugeValue, 1, s.Version, s.Name)
	for _, check := range health.Checks {
		worst := 0.0
		for _, p := range s.Problems {
			if p.Check == check {
				worst = max(worst, severities[p.Severity])
			}
		}
		ch <- prometheus.MustNewConstMetric(c.checks, prometheus.GaugeValue, worst, check)
	}
	for _, v := range s.Servers {
		if v.Lag != nil && s.Role == "leader" {
			ch <- prometheus.MustNewConstMetric(serverLag, prometheus.GaugeValue, float64(v.Lag.MS)/1000, transport.ToUTF8(v.Name), v.ID)
		}
	}
	collectShares(ch, c.shown(s))
	list := c.all
	if s.Counts != nil {
		list = append(list[:len(list):len(list)], c.table...)
		for reason, n := range s.Counts.OrdersEnded {
			ch <- prometheus.MustNewConstMetric(c.ended, prometheus.CounterValue, float64(n), reason)
		}
	}
	for _, m := range list {
		ch <- prometheus.MustNewConstMetric(m.desc, m.kind, m.value(&s))
	}
}

// metrics answers GET /metrics in Prometheus's text format.
func (p *webPort) metrics() http.Handler {
	r := prometheus.NewRegistry()
	for _, reason := range access.Reasons {
		r.MustRegister(prometheus.NewCounterFunc(prometheus.CounterOpts{
			Name: "lockerd_refusals_total", Help: "Connections, packets and requests that this node has refused since its start, by reason.",
			ConstLabels: prometheus.Labels{"reason": string(reason)},
		}, func() float64 { return float64(p.access.Refusals(reason)) }))
	}
	r.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	ofNode, allScrapes := newNodeCollector(p.node), make(chan struct{}, 4)
	return http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		scrapes := semaphoreFor(req, allScrapes)
		select {
		case scrapes <- struct{}{}:
			defer func() { <-scrapes }()
		default:
			http.Error(w, "too many scrapes at once: try again later", http.StatusServiceUnavailable)
			return
		}
		node, runs := *ofNode, prometheus.NewRegistry()
		node.shown = func(s api.Status) api.Status { return p.forViewer(req, s) }
		runs.MustRegister(&node, p.runMetrics(req))
		promhttp.HandlerFor(prometheus.Gatherers{r, runs}, promhttp.HandlerOpts{}).ServeHTTP(w, req)
	})
}
