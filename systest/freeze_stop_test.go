package systest

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/systest/farm"
)

// guardLease is how long a guard keeps its targets frozen without a message from its lockerd.
const guardLease = 2 * orderGrace

// stoppedNode stops the lockerd of a node with SIGSTOP while all nodes are frozen by orders
// without a timeout. The stopped lockerd keeps its sockets open, and cannot thaw anything. So
// its guards must thaw that node, and the leader must tell the other nodes to thaw.
func (s *site) stoppedNode() {
	lead, err := s.farm.AwaitLeader(limited(s.t, 30*time.Second))
	must(s.t, err)
	nodes := s.farm.Nodes[:3]
	victim := nodes[slices.IndexFunc(nodes, func(n *farm.Node) bool { return n != lead })]
	parent, child := s.sleeper()
	order := func(words ...string) string {
		return strings.TrimSpace(s.expect(0, `^\d+\n$`, lead.Name, append(words, "--timeout", "-1")...))
	}
	ids := []string{
		order("fsfreeze", s.data, "--node", all),
		order("freeze", "--node", victim.Name, "--tree", parent),
	}
	if a, b := state(parent), state(child); a != "T" || b != "T" {
		s.t.Errorf("the processes are in states %s and %s, want T and T", a, b)
	}
	var looked sync.WaitGroup
	for _, v := range s.volumes {
		looked.Go(func() {
			if err := v.checkFrozen(); err != nil {
				s.t.Error(err)
			}
		})
	}
	looked.Wait()
	must(s.t, victim.Signal(syscall.SIGSTOP))
	faultAt := time.Now()
	thawed := map[string]time.Duration{}
	var mu sync.Mutex
	var watched sync.WaitGroup
	watch := func(what string, isThawed func() error) {
		watched.Go(func() {
			err := isThawed()
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				s.t.Errorf("%s: %v", what, err)
			}
			thawed[what] = time.Since(faultAt)
		})
	}
	for i, v := range s.volumes {
		watch(nodes[i].Name, func() error {
			_, err := v.written(30 * time.Second)
			return err
		})
	}
	for _, pid := range []string{parent, child} {
		watch("process "+pid, func() error {
			for until := time.Now().Add(30 * time.Second); state(pid) == "T"; time.Sleep(10 * time.Millisecond) {
				if time.Now().After(until) {
					return errors.New("still stopped after 30 s")
				}
			}
			return nil
		})
	}
	watched.Wait()
	s.t.Logf("%s stopped; thawed after %v", victim.Name, thawed)
	bound := guardLease + slack
	if byHand() == 0 {
		bound += spare // the extra time cannot hide a failure, because these orders have no timeout that could end the freeze
	}
	for what, after := range thawed {
		if after > bound {
			s.t.Errorf("%s thawed after %v, want at most %v", what, after, bound)
		}
	}
	if st := state(fmt.Sprint(victim.PID())); st != "T" {
		s.t.Fatalf("the lockerd of %s is in state %s, want T", victim.Name, st)
	}
	must(s.t, victim.Signal(syscall.SIGCONT))

	for _, id := range ids {
		testwait.Within(s.t, 30*time.Second, "order "+id+" to be closed", func() error {
			_, out, errs := s.lockctl(lead.Name, "orders", "--all", "--json").runApart()
			var list api.OrderList
			if err := json.Unmarshal([]byte(out), &list); err != nil {
				return fmt.Errorf("%w: %s%s", err, out, errs)
			}
			i := slices.IndexFunc(list.Orders, func(o api.OrderInfo) bool { return fmt.Sprint(o.ID) == id })
			if i < 0 || list.Orders[i].State != "closed" {
				return fmt.Errorf("not closed yet: %s", out)
			}
			o := list.Orders[i]
			if want := fmt.Sprintf("node %s is disconnected", victim.Name); o.ReasonText != want {
				s.t.Errorf("order %s: the reason for its end is %q, want %q", id, o.ReasonText, want)
			}
			for _, n := range o.Nodes {
				if n.Node == victim.Name && n.Cause != "quorum" {
					s.t.Errorf("order %s: the cause of the thaw on the stopped node is %q, want quorum", id, n.Cause)
				}
			}
			return nil
		})
	}
	must(s.t, s.farm.AwaitReady(limited(s.t, 30*time.Second)))
	s.expect(0, "", victim.Name, "fsfreeze", "--node", all, s.data, "--", "true")
}
