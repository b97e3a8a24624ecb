package systest

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testhost"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/systest/farm"
)

// barrierSite is the cluster of lockctl init, with pidwatch and pidstat. An ordinary user runs the commands.
type barrierSite struct {
	testing.TB
	*farm.Farm
}

func newBarrierSite(t testing.TB, f *farm.Farm) barrierSite {
	s := barrierSite{t, f}
	must(s, f.Nodes[0].Machine.Run(testhost.AsRoot(t.Context(), `cd "$1"; install -m 755 pidwatch pidstat "$2" /run/bin`,
		filepath.Dir(lockerd), s.pythonClient())))
	return s
}

func (s barrierSite) pythonClient() string {
	path, err := filepath.Abs("../client/python/lockerd.py")
	must(s, err)
	return path
}

func (s barrierSite) until(what string, done func() bool) {
	s.Helper()
	testwait.Pace{Limit: 90 * time.Second, Every: 10 * time.Millisecond}.Until(s, what, done)
}

// finish waits for a script, which must have this status and print this text.
func (s barrierSite) finish(b *shellRun, status int, text string) string {
	s.Helper()
	s.until("the end of "+b.title, b.isReaped)
	return b.expect(status, regexp.QuoteMeta(text))
}

// sleepers starts processes, and returns each as HOST:PID.
func (s barrierSite) sleepers(n *farm.Node, count int) []string {
	return strings.Fields(s.finish(nobodyShell(s, n.Machine).start(`for i in $(seq $1); do sleep 999 & echo $2:$!; done`, fmt.Sprint(count), n.Name), 0, ""))
}

func (s barrierSite) kill(n *farm.Node, list ...string) {
	s.finish(nobodyShell(s, n.Machine).start(`for p; do kill -9 ${p#*:}; done`, list...), 0, "")
}

// awaitWatched waits until a node watches so many processes.
func (s barrierSite) awaitWatched(n *farm.Node, want int) {
	s.Helper()
	s.until(fmt.Sprint(want, " watches at ", n.Name), func() bool {
		files, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", n.PID()))
		return want == len(slices.DeleteFunc(files, func(path string) bool {
			target, _ := os.Readlink(path)
			return !strings.Contains(target, "pidfd")
		}))
	})
}

func TestBarrierOpensOnlyAfterItsLastProcess(t *testing.T) {
	t.Parallel()
	if !inside(t, syscall.CLONE_NEWNET) {
		return
	}
	s := newBarrierSite(t, start(t, farm.Options{Init: true, Servers: 3, Agents: 3, Bare: 1}))
	agents := s.Nodes[3:]
	left := [][]string{s.sleepers(agents[0], 67), s.sleepers(agents[1], 67), s.sleepers(agents[2], 66)}
	// One barrier asks the servers, and one asks the agent that restarts.
	const wait = `echo "$@" | pidwatch --debug --wait -`
	barriers := []*shellRun{nobodyShell(s, s.Bare[0]).start(wait, slices.Concat(left...)...), nobodyShell(s, agents[0].Machine).start(wait, slices.Concat(left...)...)}
	var killed []string
	kill := func(host, count int) {
		s.kill(agents[host], left[host][:count]...)
		killed, left[host] = append(killed, left[host][:count]...), left[host][count:]
	}
	// check waits until the barriers know of so many ends. They must know of no others.
	check := func(known int) {
		t.Helper()
		for _, b := range barriers {
			for _, p := range killed[:known] {
				s.until("the end of "+p, func() bool { return strings.Contains(b.output(), " "+p+" has ended") })
			}
			if got := strings.Count(b.output(), "has ended"); got != known || b.isReaped() {
				t.Fatalf("the barrier knows of %d ends, want %d; it is open: %v", got, known, b.isReaped())
			}
		}
	}
	// To their nodes, these hosts are containers. So a process must be found before it ends.
	for _, b := range barriers {
		s.until("all processes to be found", func() bool { return strings.Count(b.output(), "is alive") >= 200 })
	}

	leader(t, s.Farm).Kill()
	for i := range agents {
		kill(i, 20)
	}
	check(60)

	agents[0].Kill()
	kill(0, 20)
	kill(1, 20)
	_, reused, _ := strings.Cut(killed[60], ":")
	must(s, agents[0].Machine.Run(testhost.AsRoot(t.Context(), `while [ -e /proc/$1 ]; do sleep 0.1; done
		echo $(($1 - 1)) >/proc/sys/kernel/ns_last_pid; sleep 999 >/dev/null 2>&1 & [ -e /proc/$1 ]`, reused)))
	must(s, agents[0].Start())
	check(100)

	kill(0, len(left[0]))
	kill(1, len(left[1]))
	must(s, agents[2].Cut())
	kill(2, len(left[2])-1)
	for _, b := range barriers {
		s.until("the warning", func() bool { return strings.Contains(b.output(), "nobody answers for a3:") })
	}
	check(154)
	must(s, agents[2].Heal())
	check(199)
	kill(2, 1)
	for _, b := range barriers {
		if out := s.finish(b, 0, ""); strings.Count(out, "nobody answers for a3:") != 1 {
			t.Errorf("want one warning about the partition:\n%s", out)
		}
	}
}

func TestProcessesEndWithTheirForgottenHost(t *testing.T) {
	t.Parallel()
	if !inside(t, syscall.CLONE_NEWNET) {
		return
	}
	s := newBarrierSite(t, start(t, farm.Options{Init: true, Agents: 1, Bare: 1}))
	desk, agent := nobodyShell(t, s.Bare[0]), s.Nodes[1]
	list := s.sleepers(agent, 3)
	s.finish(desk.start(`pidstat exists $1 A1.test:1 $2:1`, list[0], agent.Host), 0, list[0]+" up\n")
	s.finish(desk.start(`pidstat exists a1:99999`), 2, "runs in a container")
	s.finish(desk.start(`pidwatch --wait $1 nowhere.invalid:1`, list...), 68, "can't find host")
	s.finish(desk.start(`pidwatch --wait gone.invalid:1`), 68, "a container's name counts only while")
	s.finish(desk.start(`pidwatch --wait $1 --timeout 1`, list...), 75, "remain\n"+list[0]+"\n")
	s.awaitWatched(agent, 0)

	first := desk.start(`pidwatch --wait --any $1 $2`, list...)
	s.awaitWatched(agent, 2)
	s.kill(agent, list[1])
	s.finish(first, 0, list[1]+"\n")
	s.awaitWatched(agent, 0)

	// The name of the key file is relative, and the watch runs in another directory.
	classic := desk.start(`cd /etc/lockerd; IPCLOCKER_KEY_FILE=client.key pidwatch --host a1 --pid ${1#*:} sleep 999; exit`, list...)
	waits := map[*shellRun]int{classic: 128 + int(syscall.SIGHUP)}
	if _, err := os.Stat("/usr/bin/python3"); err == nil {
		waits[desk.start(`cd /run/bin; python3 -c "import lockerd; assert lockerd.wait(['$3']) == (['$3'], [])"`, list...)] = 0
	}
	s.awaitWatched(agent, len(waits))
	agent.Machine.PowerOff()
	for b := range waits {
		s.until("the remedy", func() bool { return strings.Contains(b.output(), "lockctl forget a1") })
		if b.isReaped() {
			t.Fatal("silence has opened a barrier")
		}
	}
	s.finish(desk.start(`pidstat exists $1`, list...), 2, "lockctl forget a1")
	must(s, s.Nodes[0].Machine.Run(testhost.AsRoot(t.Context(), "lockctl forget a1")))
	for b, status := range waits {
		s.finish(b, status, "")
	}
	s.finish(desk.start(`pidstat exists $1`, list...), 1, list[0]+" down\n")
}

// BenchmarkBarrier runs pidwatch beside one agent, for processes beside another. It needs root, and
// a network of its own: see bench/figures.md.
func BenchmarkBarrier(b *testing.B) {
	if addresses, _ := net.InterfaceAddrs(); len(addresses) > 0 {
		b.Skip("run this benchmark below unshare --net")
	}
	f, err := farm.New(b.Context(), farm.Options{Binary: lockerd, Init: true, Servers: 3, Agents: 2})
	if err != nil {
		b.Fatal(err)
	}
	defer f.Close()
	b.Run("Opening", func(b *testing.B) { benchmarkOpening(b, newBarrierSite(b, f)) })
	b.Run("Idle", func(b *testing.B) { benchmarkIdleWatches(b, newBarrierSite(b, f)) })
}

// benchmarkOpening measures the time from the kill of the last process until pidwatch has ended.
func benchmarkOpening(b *testing.B, s barrierSite) {
	var took []time.Duration
	for range 100 * b.N {
		last := nobodyShell(s, s.Nodes[3].Machine).script("echo a1:$$; exec sleep 999")
		readLine := last.startReading(time.Minute)
		name, err := readLine()
		must(s, err)
		barrier := nobodyShell(s, s.Nodes[4].Machine).start("exec pidwatch --debug --wait $1", name)
		s.until("the watch", func() bool { return barrier.output() != "" })
		began := time.Now()
		must(s, last.Process.Kill())
		<-barrier.done()
		took = append(took, time.Since(began))
		_ = last.Wait()
		s.finish(barrier, 0, "has ended")
	}
	slices.Sort(took)
	b.ReportMetric(took[len(took)/2].Seconds()*1000, "ms-median")
	b.ReportMetric(took[len(took)-1].Seconds()*1000, "ms-max")
}

// benchmarkIdleWatches measures all nodes and barriers together, with no watch, one, and 10,000 more.
// The first watch ends the rest of both agents.
func benchmarkIdleWatches(b *testing.B, s barrierSite) {
	const span = 30 * time.Second
	var pids []int
	for _, n := range s.Nodes {
		pids = append(pids, n.PID())
	}
	percent := func() float64 {
		time.Sleep(3 * time.Second) // for the work that follows the start of a watch
		before := timeOnProcessor(pids)
		time.Sleep(span)
		return 100 * float64(timeOnProcessor(pids)-before) / float64(span)
	}
	list := s.sleepers(s.Nodes[3], 2000)
	watch := func(list []string) {
		barrier := nobodyShell(s, s.Nodes[4].Machine).start(`exec pidwatch --debug --wait "$@"`, list...)
		s.until("the watches", func() bool { return strings.Count(barrier.output(), "is alive") >= len(list) })
		pids = append(pids, barrier.Process.Pid)
	}
	b.ReportMetric(percent(), "%core-none")
	watch(list[:1])
	b.ReportMetric(percent(), "%core-one")
	for range 5 {
		watch(list)
	}
	b.ReportMetric(percent(), "%core-10000")
}

// timeOnProcessor adds up the first field of schedstat for all threads of some processes.
func timeOnProcessor(pids []int) (sum time.Duration) {
	for _, pid := range pids {
		files, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/schedstat", pid))
		for _, path := range files {
			var ran time.Duration
			text, _ := os.ReadFile(path)
			_, _ = fmt.Sscan(string(text), &ran) // the thread may have ended
			sum += ran
		}
	}
	return sum
}
