package cluster

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/gossip"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/internal/test/testenv"
	programs "github.com/lockerd/lockerd/systest/farm"
)

// BenchmarkIdleFarm measures the processor time that a lockerd spends on 5,000 idle agents. It
// fails above 5 % of a core. The agents are real nodes of this package, except in gossip:
// there, fakeMembers answers for them.
func BenchmarkIdleFarm(b *testing.B) {
	const (
		agents  = 5000
		span    = 30 * time.Second // the time that is measured
		percent = 5                // of a core: the limit in bench/figures.md
	)
	files := syscall.Rlimit{Cur: 4 * agents, Max: 4 * agents}
	if err := syscall.Setrlimit(syscall.RLIMIT_NOFILE, &files); err != nil {
		b.Skipf("this benchmark needs %d open files: %v", files.Cur, err)
	}
	lockerd := testenv.Program(b, "lockerd")
	f, err := programs.New(b.Context(), programs.Options{Binary: lockerd, Files: files.Cur})
	if err != nil {
		b.Fatal(err)
	}
	defer f.Close()
	server := f.Nodes[0]
	var st api.Status
	ask(b, server, "/v1/status", &st)

	gossipers := newFakeMembers(b, server.Gossip())
	for i := range agents {
		n, err := Open(b.Context(), Config{
			Name: fmt.Sprintf("agent%d", i), Agent: true, Version: "test", PidstatPort: -1, Logger: testLogger("agent"),
			Servers: []Server{{ID: st.ID, Addr: server.Peer()}},
		})
		if err != nil {
			b.Fatal(err)
		}
		defer n.Close(context.Background())
		gossipers.join(gossip.Member{ID: n.self.id, Name: n.cfg.Name, Cluster: st.Cluster, Host: n.self.host, Agent: true, Version: "test"})
	}
	until := time.Now().Add(5 * time.Minute)
	for {
		var members []api.Member
		ask(b, server, "/v1/members", &members)
		ask(b, server, "/v1/status", &st)
		if len(members) > agents && st.Counts.Nodes > agents {
			break
		}
		if time.Now().After(until) {
			b.Fatalf("after 5 minutes: %d members and %d nodes in the table, want more than %d of each", len(members), st.Counts.Nodes, agents)
		}
		time.Sleep(time.Second)
	}
	time.Sleep(2 * peerwire.RestInterval)
	for b.Loop() {
		from := processorTime(b, server.PID())
		time.Sleep(span)
		used := 100 * float64(processorTime(b, server.PID())-from) / float64(span)
		b.ReportMetric(used, "%core")
		if used > percent {
			b.Errorf("%d idle agents cost %.1f %% of a core, want at most %d %%", agents, used, percent)
		}
	}
}

// ask gets JSON from a node, and decodes it.
func ask(b *testing.B, n *programs.Node, path string, into any) {
	b.Helper()
	resp, err := http.Get("http://" + n.HTTP() + path)
	if err == nil {
		defer resp.Body.Close()
		err = json.NewDecoder(resp.Body).Decode(into)
	}
	if err != nil {
		b.Fatalf("get %s: %v", path, err)
	}
}

// processorTime returns the processor time that a process has used: utime and stime of
// proc_pid_stat(5), which are in hundredths of a second.
func processorTime(b *testing.B, pid int) (t time.Duration) {
	b.Helper()
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		b.Fatal(err)
	}
	fields := strings.Fields(string(text[strings.LastIndexByte(string(text), ')')+1:]))
	for _, f := range fields[11:13] {
		ticks, err := strconv.Atoi(f)
		if err != nil {
			b.Fatal(err)
		}
		t += time.Duration(ticks) * 10 * time.Millisecond
	}
	return t
}
