package systest

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/systest/farm"
)

// post sends an operator's command to the HTTP API of a node.
func post(n *farm.Node, path string, body map[string]any, reply any) error {
	b, err := json.Marshal(body)
	if err != nil {
		return err
	}
	socket := &http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", n.Admin())
	}}
	resp, err := (&http.Client{Transport: socket}).Post("http://lockerd"+path, "application/json", bytes.NewReader(b))
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if b, err = io.ReadAll(resp.Body); err != nil {
		return err
	}
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("%d: %s", resp.StatusCode, strings.TrimSpace(string(b)))
	}
	return json.Unmarshal(b, reply)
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
	var got struct{ Leader string }
	for _, by := range []*farm.Node{agent, old, others[0], others[1]} {
		for _, to := range []string{others[0].Name, "", old.Name} {
			was := leader(t, f)
			must(t, post(by, "/v1/transfer", map[string]any{"to": to}, &got))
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
	await(t, grantTime, "a dead server to be refused", func() error {
		err := post(agent, "/v1/transfer", map[string]any{"to": others[0].Name}, &got)
		if err == nil || !strings.Contains(err.Error(), "409") || !strings.Contains(err.Error(), "not connected") {
			return fmt.Errorf("%s leads, %v", got.Leader, err)
		}
		return nil
	})
	must(t, post(agent, "/v1/transfer", map[string]any{"to": ""}, &got))
	if got.Leader != others[1].Name {
		t.Errorf("%s leads, want the only other live server", got.Leader)
	}
	for _, to := range []string{agent.Name, "nobody"} {
		if err := post(old, "/v1/transfer", map[string]any{"to": to}, &got); err == nil || !strings.Contains(err.Error(), "409") {
			t.Errorf("transfer to %s: got %v, want status 409", to, err)
		}
	}
	must(t, connect(t, old.Client()).lock("later", "two", grantTime))
}

// fetch reads the JSON at path from a node.
func fetch(n *farm.Node, path string, reply any) error {
	resp, err := http.Get("http://" + n.HTTP() + path)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	return json.NewDecoder(resp.Body).Decode(reply)
}

// member is a server as the HTTP API shows it.
type member struct {
	Name  string
	ID    string
	Addr  string
	Voter bool
	Note  string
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

	var got member
	for _, n := range []*farm.Node{follower, lead} {
		// Ask the leader to remove itself. It first transfers the leadership, and answers
		// before it ends.
		by := agent
		if n == lead {
			by = lead
		}
		must(t, post(by, "/v1/remove", map[string]any{"node": n.Name}, &got))
		if got.Name != n.Name || got.Addr != n.Peer() || got.ID == "" {
			t.Errorf("the answer to the removal of %s is %+v, want its name, address and id", n.Name, got)
		}
		awaitRemoved(t, n, 1)
		must(t, n.Start())
		awaitRemoved(t, n, 2)
	}
	var again member
	if must(t, post(stays, "/v1/remove", map[string]any{"node": got.ID}, &again)); again != got {
		t.Errorf("the answer to a repeated removal is %+v, want %+v", again, got)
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
	await(t, grantTime, "a dead server to be removed", func() error {
		return post(agent, "/v1/remove", map[string]any{"node": dead.Name}, &got)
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
		await(t, time.Minute, "a note from "+by.Name+" about the server that has lost its data", func() error {
			var list []member
			if err := fetch(by, "/v1/members", &list); err != nil {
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
	await(t, grantTime, "the note in the leader's log", func() error {
		var s string
		for _, n := range []*farm.Node{stays, third} {
			s += n.Log()
		}
		if strings.Count(s, wiped.Name+" has come back without its data: run lockctl remove "+old+" to let it join again") != 1 {
			return errors.New(lastLines(s, 10))
		}
		return nil
	})
	if err := post(agent, "/v1/remove", map[string]any{"node": wiped.Name}, &got); err == nil || !strings.Contains(err.Error(), "409") || !strings.Contains(err.Error(), old) {
		t.Errorf("removal by a name that two servers have: got %v, want status 409 and the id %s", err, old)
	}
	must(t, post(agent, "/v1/remove", map[string]any{"node": old}, &got))
	await(t, time.Minute, "both new servers to become voters", func() error {
		var s struct{ Servers []member }
		if err := fetch(stays, "/v1/status", &s); err != nil {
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
	if err := post(agent, "/v1/remove", map[string]any{"node": agent.Name}, &got); err == nil || !strings.Contains(err.Error(), "is an agent") {
		t.Errorf("removal of an agent: got %v, want an error", err)
	}
	must(t, connect(t, wiped.Client()).lock("new", "three", grantTime))
}
