package systest

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/client/admin"
	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/systest/farm"
)

// isConflict reports whether a node has refused a request with status 409 and this text.
func isConflict(err error, text string) bool {
	e, ok := errors.AsType[*admin.StatusError](err)
	return ok && e.Code == http.StatusConflict && strings.Contains(e.Message, text)
}

// TestLeadershipTransfer: any node accepts an operator's command to transfer the leadership.
// Clients that wait are not disturbed.
func TestLeadershipTransfer(t *testing.T) {
	f := start(t, farm.Options{Servers: 3, Agents: 1})
	old := leader(t, f)
	var others []*farm.Node
	for _, n := range f.Nodes[:3] {
		if n != old {
			others = append(others, n)
		}
	}
	agent := f.Nodes[3]
	holder, waiter := connect(t, agent.Client()), connect(t, old.Client())
	must(t, holder.lock("holder", "one", grantTime))
	must(t, waiter.send("user waiter\nlocks one\nblock 1\nLOCK\n\n"))
	if _, _, err := waiter.waiting(1, grantTime); err != nil {
		t.Fatal(err)
	}
	var got api.TransferAnswer
	transfer := func(by *farm.Node, to string) (err error) {
		got, err = by.AdminAPI().Transfer(t.Context(), api.TransferRequest{To: to})
		return err
	}
	for _, by := range []*farm.Node{agent, old, others[0], others[1]} {
		for _, to := range []string{others[0].Name, "", old.Name} {
			was := leader(t, f)
			must(t, transfer(by, to))
			if to != "" && got.Leader != to || to == "" && got.Leader == was.Name {
				t.Fatalf("transfer by %s to %q while %s led: now %s leads", by.Name, to, was.Name, got.Leader)
			}
			if now := leader(t, f); now.Name != got.Leader {
				t.Fatalf("the answer says that %s leads, but %s does", got.Leader, now.Name)
			}
		}
	}
	must(t, holder.unlock("holder", "one", grantTime))
	must(t, waiter.grant("waiter", grantTime))

	others[0].Kill()
	testwait.Within(t, grantTime, "a dead server to be refused", func() error {
		err := transfer(agent, others[0].Name)
		if !isConflict(err, "not connected") {
			return fmt.Errorf("%s leads, %v", got.Leader, err)
		}
		return nil
	})
	must(t, transfer(agent, ""))
	if got.Leader != others[1].Name {
		t.Errorf("%s leads, want the only other live server", got.Leader)
	}
	for _, to := range []string{agent.Name, "nobody"} {
		if err := transfer(old, to); !isConflict(err, "") {
			t.Errorf("transfer to %s: got %v, want status 409", to, err)
		}
	}
	must(t, connect(t, old.Client()).lock("later", "two", grantTime))
}

// awaitRemoved waits until a server has ended because it was removed. The server's log must
// contain this reason exactly the given number of times.
func awaitRemoved(t *testing.T, n *farm.Node, times int) {
	t.Helper()
	code, err := n.AwaitExit(limited(t, grantTime))
	if want := "this server was removed from the cluster: wipe " + n.DataDir() + " to let it join again as a new one"; err != nil || code != 78 || strings.Count(n.Log(), want) != times {
		t.Fatalf("%s ended with %d, %v; want 78 and the reason in its log:\n%s", n.Name, code, err, lastLines(n.Log(), 10))
	}
}

func lastLines(s string, n int) string {
	lines := strings.Split(strings.TrimSpace(s), "\n")
	return strings.Join(lines[max(0, len(lines)-n):], "\n")
}

// TestServerRemoval removes servers, among them the leader and dead ones. A removed server
// must stay out as long as it has its old data. After its data was deleted, it can join again
// as a new server. Holds and waiters stay.
func TestServerRemoval(t *testing.T) {
	f := start(t, farm.Options{Servers: 6, Agents: 1})
	agent, lead := f.Nodes[6], leader(t, f)
	var others []*farm.Node
	for _, n := range f.Nodes[:6] {
		if n != lead {
			others = append(others, n)
		}
	}
	follower, stays, dead, wiped := others[0], others[1], others[2], others[3]
	third := others[4]

	// Connect a client to each of the two servers that are removed first, and to one that stays.
	atFollower, atLead, waiter := connect(t, follower.Client()), connect(t, lead.Client()), connect(t, stays.Client())
	must(t, atFollower.lock("f", "one", grantTime))
	must(t, atLead.lock("l", "two", grantTime))
	must(t, waiter.send("user waiter\nlocks one\nblock 1\nLOCK\n\n"))
	if _, _, err := waiter.waiting(1, grantTime); err != nil {
		t.Fatal(err)
	}

	var got api.RemovedServer
	remove := func(by *farm.Node, node string) (err error) {
		got, err = by.AdminAPI().Remove(t.Context(), api.RemoveRequest{Node: node})
		return err
	}
	for _, n := range []*farm.Node{follower, lead} {
		// Ask the leader to remove itself. It first transfers the leadership, and answers
		// before it ends.
		by := agent
		if n == lead {
			by = lead
		}
		must(t, remove(by, n.Name))
		if got.Name != n.Name || got.Addr != n.Peer() || got.ID == "" {
			t.Errorf("the answer to the removal of %s is %+v, want its name, address and id", n.Name, got)
		}
		awaitRemoved(t, n, 1)
		must(t, n.Start())
		awaitRemoved(t, n, 2)
	}
	first := got
	if must(t, remove(stays, got.ID)); got != first {
		t.Errorf("the answer to a repeated removal is %+v, want %+v", got, first)
	}
	// The removed nodes have disconnected their clients. The clients' holds and waiters stay.
	if b, err := atFollower.status(grantTime); err == nil && b.fault != "stopping" {
		t.Errorf("a client of the removed server got %q, want the error stopping", b.lines)
	}
	must(t, connect(t, stays.Client()).unlock("f", "one", grantTime))
	must(t, waiter.grant("waiter", grantTime))
	must(t, connect(t, dead.Client()).unlock("l", "two", grantTime))

	// This server is dead when it is removed. It learns of the removal when it starts again.
	dead.Kill()
	testwait.Within(t, grantTime, "a dead server to be removed", func() error {
		return remove(agent, dead.Name)
	})
	must(t, dead.Start())
	awaitRemoved(t, dead, 1)

	// Start the first removed server again as a new one. The test needs it at the end.
	must(t, os.RemoveAll(follower.DataDir()))
	must(t, follower.Start())

	// A server that has lost its data does not count as the old one.
	wiped.Kill()
	must(t, os.RemoveAll(wiped.DataDir()))
	must(t, wiped.Start())
	var old string
	for _, by := range []*farm.Node{stays, agent} {
		testwait.Within(t, time.Minute, "a note from "+by.Name+" about the server that has lost its data", func() error {
			list, err := by.API().Members(t.Context())
			if err != nil {
				return err
			}
			for _, m := range list {
				if _, id, ok := strings.Cut(m.Note, "has come back without its data: run lockctl remove "); m.Name == wiped.Name && ok {
					old, _, _ = strings.Cut(id, " ")
					return nil
				}
			}
			return fmt.Errorf("%+v", list)
		})
	}
	testwait.Within(t, grantTime, "the note in the leader's log", func() error {
		var s string
		for _, n := range []*farm.Node{stays, third} {
			s += n.Log()
		}
		if strings.Count(s, wiped.Name+" has come back without its data: run lockctl remove "+old+" to let it join again") != 1 {
			return errors.New(lastLines(s, 10))
		}
		return nil
	})
	if err := remove(agent, wiped.Name); !isConflict(err, old) {
		t.Errorf("removal by a name that two servers have: got %v, want status 409 and the id %s", err, old)
	}
	must(t, remove(agent, old))
	testwait.Within(t, time.Minute, "both new servers to become voters", func() error {
		s, err := stays.Status(t.Context())
		if err != nil {
			return err
		}
		names := ""
		for _, v := range s.Servers {
			if v.Voter {
				names += " " + v.Name
			}
		}
		want := []string{follower.Name, stays.Name, wiped.Name, third.Name}
		slices.Sort(want)
		if names != " "+strings.Join(want, " ") {
			return fmt.Errorf("%s have a vote, want %v", names, want)
		}
		return nil
	})
	if err := remove(agent, agent.Name); err == nil || !strings.Contains(err.Error(), "is an agent") {
		t.Errorf("removal of an agent: got %v, want an error", err)
	}
	must(t, connect(t, wiped.Client()).lock("new", "three", grantTime))
}
