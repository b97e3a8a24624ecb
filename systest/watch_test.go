package systest

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/pidprobe"
	"github.com/lockerd/lockerd/systest/farm"
)

const (
	// mostWatched is the number of processes to watch. filesFor is the number of open files
	// that the node must be allowed: one for each process, and a third more, because the node
	// keeps a quarter of its limit for other uses.
	mostWatched = 10_000
	filesFor    = mostWatched/3*4 + 100

	watchMemory = 50 << 20         // memory limit for watching all processes, in bytes
	takeTime    = 60 * time.Second // timeout until all processes have got, or lost, their locks
)

// TestTenThousandHolders: the node watches each of ten thousand holders through a pidfd, which needs
// no polling and little memory. For comparison, the test first measures as many holds without autounlock.
func TestTenThousandHolders(t *testing.T) {
	n, files := allowedHolders(t)
	pids, end := startCrowd(t, n)
	hold := func(unwatched bool) (node *farm.Node, memory int64) {
		node = start(t, farm.Options{Files: files}).Nodes[0]
		before, _, err := node.Memory()
		must(t, err)
		took := holdAll(t, node, pids, unwatched)
		if !unwatched {
			testwait.Within(t, grantTime, "a pidfd for each process", func() error {
				if fds := pidfds(t, node); fds < n {
					return fmt.Errorf("%d pidfds, want %d", fds, n)
				}
				return nil
			})
		}
		after, _, err := node.Memory()
		must(t, err)
		t.Logf("%d holders, unwatched %v: all had their locks within %v; they added %.1f MB to %.1f MB",
			n, unwatched, took.Round(time.Millisecond), mb(after-before), mb(before))
		return node, after - before
	}
	_, plain := hold(true)
	node, watched := hold(false)
	if more := watched - plain; more > watchMemory {
		t.Errorf("watching needs %.1f MB, want %.0f MB at most", mb(more), mb(watchMemory))
	}

	began := time.Now()
	end()
	testwait.Within(t, takeTime, "the locks of the dead processes to be free", func() error {
		s, err := node.Status(t.Context())
		if err == nil && (s.Counts == nil || s.Counts.Holds > 0) {
			err = fmt.Errorf("the node still has %+v", s.Counts)
		}
		return err
	})
	t.Logf("all processes died, and their locks were free, within %v", time.Since(began).Round(time.Millisecond))
	if left := pidfds(t, node); left > 0 {
		t.Errorf("%d pidfds are still open, want none", left)
	}
}

// BenchmarkTenThousandHolders measures the CPU time of a node that watches its holders, while nothing happens.
func BenchmarkTenThousandHolders(b *testing.B) {
	n, files := allowedHolders(b)
	pids, _ := startCrowd(b, n)
	f, err := farm.New(b.Context(), farm.Options{Binary: lockerd, Files: files})
	must(b, err)
	defer f.Close()
	holdAll(b, f.Nodes[0], pids, false)
	time.Sleep(3 * time.Second) // for the work that follows the grants
	node := []int{f.Nodes[0].PID()}
	before := timeOnProcessor(node)
	for b.Loop() {
		time.Sleep(10 * time.Second)
	}
	b.ReportMetric(100*float64(timeOnProcessor(node)-before)/float64(b.Elapsed()), "%core")
}

func mb(bytes int64) float64 { return float64(bytes) / (1 << 20) }

// allowedHolders returns mostWatched and filesFor, or smaller numbers if the limit of open
// files requires that.
func allowedHolders(t testing.TB) (holders int, files uint64) {
	t.Helper()
	var l unix.Rlimit
	must(t, unix.Getrlimit(unix.RLIMIT_NOFILE, &l))
	if l.Max < filesFor && unix.Setrlimit(unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: l.Cur, Max: filesFor}) != nil {
		return int(l.Max) * mostWatched / filesFor, l.Max
	}
	return mostWatched, filesFor
}

// startCrowd starts n processes. They end when the returned function is called, or with this
// process.
func startCrowd(t testing.TB, n int) (pids []int32, end func()) {
	t.Helper()
	// The processes are children of a shell. Each waits for input that never comes.
	c := exec.Command("sh", "-c", fmt.Sprintf("exec 3<&0; i=0; while [ $i -lt %d ]; do read x <&3 & echo $!; i=$((i+1)); done; wait", n))
	c.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	stdin, err := c.StdinPipe()
	must(t, err)
	stdout, err := c.StdoutPipe()
	must(t, err)
	c.Stderr = os.Stderr
	must(t, c.Start())
	end = sync.OnceFunc(func() {
		_ = stdin.Close() // this is the only writer, so the processes' input ends
		_, _ = io.Copy(io.Discard, stdout)
		_ = c.Wait()
	})
	t.Cleanup(end)
	lines := bufio.NewScanner(stdout)
	for len(pids) < n && lines.Scan() {
		pid, err := pidprobe.ParsePID(lines.Text())
		must(t, err)
		pids = append(pids, pid)
	}
	if len(pids) < n {
		t.Fatalf("got %d processes, %v; want %d", len(pids), lines.Err(), n)
	}
	return pids, end
}

// holdAll takes a lock for each process, and returns how long that took.
func holdAll(t testing.TB, node *farm.Node, pids []int32, unwatched bool) time.Duration {
	t.Helper()
	const connections = 256
	ctx, cancel := context.WithCancelCause(limited(t, takeTime))
	var wg sync.WaitGroup
	var next atomic.Int64
	began := time.Now()
	for range connections {
		w := hello(t, node.Client())
		stop := context.AfterFunc(ctx, func() { _ = w.Close() })
		wg.Go(func() {
			defer stop()
			defer w.Close()
			for i := int(next.Add(1)) - 1; i < len(pids); i = int(next.Add(1)) - 1 {
				if err := holdOne(w, pids[i], node, unwatched); err != nil {
					cancel(fmt.Errorf("holder %d: %w", i, err))
					return
				}
			}
		})
	}
	wg.Wait()
	must(t, context.Cause(ctx))
	took := time.Since(began)
	cancel(nil)
	return took
}

func holdOne(w *wire, pid int32, node *farm.Node, unwatched bool) error {
	id, err := pidprobe.Lookup(pid)
	if err != nil {
		return err
	}
	p := &process{id: id, host: node.Hostname(), boot: pidprobe.Here(), unwatched: unwatched}
	user := fmt.Sprint("holder-", pid)
	if err := w.send("%s", p.lock(user, user, 0, int(pid))); err != nil {
		return err
	}
	return w.grant(user, grantTime)
}

// pidfds returns the number of pidfds that the node has open.
func pidfds(t *testing.T, node *farm.Node) int {
	t.Helper()
	dir := fmt.Sprintf("/proc/%d/fd/", node.PID())
	list, err := os.ReadDir(dir)
	must(t, err)
	n := 0
	for _, e := range list {
		// Before Linux 6.9, a pidfd is an anonymous inode. Since 6.9, it is a file in the file
		// system pidfs.
		if to, err := os.Readlink(dir + e.Name()); err == nil && (strings.Contains(to, "[pidfd]") || strings.HasPrefix(to, "pidfd:")) {
			n++
		}
	}
	return n
}
