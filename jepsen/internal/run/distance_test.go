//go:build jepsen

package run_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/jepsen/internal/db"
	"github.com/lockerd/lockerd/jepsen/internal/netns"
	"github.com/lockerd/lockerd/jepsen/internal/proc"
)

// BenchmarkDataCentres measures three servers that have the same round trip between any two of them.
// They have a key and the default timeouts. docs/reference/performance.md has the command and the figures.
func BenchmarkDataCentres(b *testing.B) {
	if dir == "" {
		b.Skip("namespaces need root")
	}
	programs := testenv.Programs(b, "lockerd", "lockctl", "lockersh")
	for _, roundTrip := range []time.Duration{20 * time.Millisecond, 150 * time.Millisecond} {
		b.Run(roundTrip.String(), func(b *testing.B) {
			s := newSites(b, programs, roundTrip)
			s.countAlarms("idle", func() { time.Sleep(phaseTime) })
			s.countAlarms("one client", s.measureLatency)
			s.countAlarms("busy", s.measureLoad)
			s.measureFailover("killed", 8, func(n *db.Node) error { n.Kill(); return nil }, (*db.Node).Start)
			s.measureFailover("cut off", 3, func(n *db.Node) error { return n.Host.Unplug() }, s.connect)
			s.countAlarms("join", s.measureJoin)
		})
	}
}

const (
	phaseTime   = 30 * time.Second
	busyClients = 48
)

// sites is a cluster with one server in each data centre.
type sites struct {
	*db.Cluster
	b         *testing.B
	ctx       context.Context
	programs  string
	roundTrip time.Duration
}

func newSites(b *testing.B, programs string, roundTrip time.Duration) *sites {
	ctx, cancel := context.WithTimeout(b.Context(), 10*time.Minute)
	b.Cleanup(cancel)
	s := &sites{b: b, ctx: ctx, programs: programs, roundTrip: roundTrip}
	disks, err := os.MkdirTemp(dir, "")
	s.must(err)
	s.Cluster, err = db.New(db.Options{
		Binary: filepath.Join(programs, "lockerd"), Lockctl: filepath.Join(programs, "lockctl"),
		IPCLocker: true, Nodes: 3, Disks: disks, Logs: b.ArtifactDir(),
	})
	s.must(err)
	b.Cleanup(func() { s.must(s.Close()) })
	// Start again with empty disks, so that the cluster also forms over the slow links.
	for _, n := range s.Nodes {
		n.Kill()
		n.Args = append(n.Args, "--debug") // only the debug log shows suspicions
		s.must(errors.Join(n.Disk.Wipe(), s.connect(n)))
	}
	for _, n := range s.Nodes {
		s.must(n.Start())
	}
	s.awaitHealth()
	return s
}

func (s *sites) must(err error) {
	s.b.Helper()
	if err != nil {
		s.b.Fatal(err)
	}
}

// connect gives a server its slow link. A round trip passes the links of both servers twice.
func (s *sites) connect(n *db.Node) error {
	return errors.Join(n.Host.Heal(), n.Host.Delay(s.roundTrip/4, s.roundTrip/4, false))
}

// runAt runs one of our programs on a server's host.
func (s *sites) runAt(n *db.Node, program string, args ...string) error {
	cmd := exec.CommandContext(s.ctx, filepath.Join(s.programs, program), args...)
	cmd.Env = append(proc.Environ(), "IPCLOCKER_HOST="+n.Host.IP, "LOCKERD_HTTP="+n.Host.IP, "IPCLOCKER_KEY_FILE="+s.ClientKey)
	return n.Host.Within(func() error {
		out, err := cmd.CombinedOutput()
		if err != nil {
			return fmt.Errorf("%s: %w: %s", program, err, out)
		}
		return nil
	})
}

// awaitHealth waits until all servers have a vote, and can serve.
func (s *sites) awaitHealth() {
	s.must(s.AwaitServers(s.ctx))
	s.must(s.AwaitReady(s.ctx))
}

func (s *sites) roles() (leader, follower *db.Node, term uint64) {
	leader, term = s.Leader(s.ctx)
	if leader == nil {
		s.b.Fatal("the cluster has lost its leader")
	}
	return leader, s.Nodes[(slices.Index(s.Nodes, leader)+1)%len(s.Nodes)], term
}

// grants takes and releases a lock beside a server for the given time, but at least once. It returns the latency of each grant.
func (s *sites) grants(n *db.Node, lock string, length time.Duration) (took []time.Duration, err error) {
	beside := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(netns.Observer)}} // its packets are not delayed
	l, err := client.New(client.Options{
		Locks: []string{lock},
		Dial:  func(ctx context.Context) (net.Conn, error) { return beside.DialContext(ctx, "tcp", n.Client()) },
	})
	if err != nil {
		return nil, err
	}
	for end := time.Now().Add(length); err == nil && (took == nil || time.Now().Before(end)); {
		began := time.Now()
		err = l.Lock(s.ctx)
		took = append(took, time.Since(began))
		err = errors.Join(err, l.Unlock(s.ctx))
	}
	return took, errors.Join(err, l.Close())
}

func (s *sites) report(what string, took []time.Duration) {
	slices.Sort(took)
	fmt.Printf("%v: %s: p50 %d ms, maximum %d ms, of %d\n", s.roundTrip, what, took[len(took)/2].Milliseconds(), slices.Max(took).Milliseconds(), len(took))
}

// countAlarms reports the elections and the suspicions of gossip during a phase that needs neither.
func (s *sites) countAlarms(what string, phase func()) {
	_, _, before := s.roles()
	suspicions := s.suspicions()
	phase()
	_, _, after := s.roles()
	fmt.Printf("%v: %s: %d elections, %d suspicions\n", s.roundTrip, what, after-before, s.suspicions()-suspicions)
}

var suspicion = regexp.MustCompile(`memberlist: Suspect `)

func (s *sites) suspicions() (count int) {
	for _, n := range s.Nodes {
		log, err := os.ReadFile(n.Log)
		s.must(err)
		count += len(suspicion.FindAll(log, -1))
	}
	return count
}

func (s *sites) measureLatency() {
	leader, follower, _ := s.roles()
	for i, n := range []*db.Node{leader, follower} {
		place := []string{"the leader", "a follower"}[i]
		took, err := s.grants(n, "alone", phaseTime/4)
		s.must(err)
		s.report("grant beside "+place, took)
		took = nil
		for range 5 {
			began := time.Now()
			s.must(s.runAt(n, "lockersh", "--lock", "job", "--try", "--failover", "5m", "true"))
			took = append(took, time.Since(began))
		}
		s.report("lockersh true beside "+place, took)
		complaint := s.runAt(n, "lockctl", "status", "--check")
		fmt.Printf("%v: complaint of lockctl status beside %s: %v\n", s.roundTrip, place, complaint)
	}
}

func (s *sites) measureLoad() {
	took, errs := make([][]time.Duration, busyClients), make([]error, busyClients)
	var clients sync.WaitGroup
	for i := range busyClients {
		clients.Go(func() { took[i], errs[i] = s.grants(s.Nodes[i%len(s.Nodes)], fmt.Sprint("busy", i), phaseTime) })
	}
	clients.Wait()
	s.must(errors.Join(errs...))
	s.report(fmt.Sprintf("grant with %d clients for %v", busyClients, phaseTime), slices.Concat(took...))
}

// measureFailover measures the time from a fault of the leader to the next grant.
func (s *sites) measureFailover(what string, runs int, fault, heal func(*db.Node) error) {
	var all []time.Duration
	var elections []uint64
	suspicions := s.suspicions()
	for range runs {
		leader, follower, before := s.roles()
		s.must(fault(leader))
		took, err := s.grants(follower, "failover", 0)
		s.must(errors.Join(err, heal(leader)))
		s.awaitHealth()
		time.Sleep(5 * time.Second) // a server starts no early election so soon after the last one
		_, _, after := s.roles()
		all, elections = append(all, took...), append(elections, after-before)
	}
	fmt.Printf("%v: leader %s: %v elections, %d suspicions\n", s.roundTrip, what, elections, s.suspicions()-suspicions)
	s.report("grant after the leader is "+what, all)
}

// measureJoin replaces a follower by a server with an empty disk.
func (s *sites) measureJoin() {
	leader, n, _ := s.roles()
	s.must(n.Terminate())
	s.must(db.Await(s.ctx, "the removal", func() error { return leader.Remove(s.ctx, n.Name) }))
	s.must(n.Disk.Wipe())
	began := time.Now()
	s.must(n.Start())
	s.awaitHealth()
	s.report("a new server has its vote", []time.Duration{time.Since(began)})
}
