package systest

import (
	"fmt"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/systest/farm"
)

// TestAgentServesClients: an agent has no vote and no log, but it serves clients like a server.
func TestAgentServesClients(t *testing.T) {
	f := start(t, farm.Options{Servers: 3, Agents: 1})
	agent, lead := f.Nodes[3], leader(t, f)
	at := agent.Client()

	holder := connect(t, at)
	must(t, holder.lock("holder", "one", grantTime))
	for _, c := range []struct{ request, want string }{
		{"user other\nlocks one\nblock 0\nLOCK", "owner holder\nlocked 0\n\n\n"},
		{"user other\nlocks one\nSTATUS", "owner holder\nlocked 0\n\n\n"},
		{"user holder\nlocks one\nSTATUS", "owner holder\nlocked 1\nlockname one\n\n\n"},
		{"LOCK_LIST", "lock one holder\n\n\n"},
	} {
		if got, err := ask(at, c.request, grantTime); err != nil || got != c.want {
			t.Errorf("%q: got %q, %v; want %q", c.request, got, err, c.want)
		}
	}
	// The servers know of the hold, too.
	if got, err := ask(lead.Client(), "LOCK_LIST", grantTime); err != nil || got != "lock one holder\n\n\n" {
		t.Errorf("LOCK_LIST at the leader: got %q, %v; want the hold", got, err)
	}

	var waiters []*wire
	for i := range 5 {
		w := connect(t, at)
		must(t, w.send("user w%d\nlocks one\nblock 1\ntimeout 600\nLOCK\n\n", i))
		if owner, _, err := w.waiting(1, grantTime); err != nil || owner != "holder" {
			t.Fatalf("waiter %d is behind %q, %v; want holder", i, owner, err)
		}
		waiters = append(waiters, w)
	}
	lead.Kill()
	must(t, holder.unlock("holder", "one", grantTime))
	for i, w := range waiters {
		user := fmt.Sprint("w", i)
		b, err := w.status(grantTime)
		if err != nil || !b.locked || !b.obtained || b.owner != user {
			t.Fatalf("%s: got %q, %v; want a grant", user, b.lines, err)
		}
		must(t, w.unlock(user, "one", grantTime))
	}
	if got, err := ask(at, "LOCK_LIST", grantTime); err != nil || strings.TrimSpace(got) != "" {
		t.Errorf("LOCK_LIST after all releases: got %q, %v; want no holds", got, err)
	}
	must(t, lead.Start())
	ready(t, f)
}

func TestStaleReadWithoutALeaderPointsFromAnAgentToAServer(t *testing.T) {
	t.Parallel()
	f := start(t, farm.Options{Servers: 2, Agents: 1})
	u := newUser(t, f)
	server, agent := f.Nodes[1], f.Nodes[2]
	f.Nodes[0].Kill()
	for _, command := range []string{"locks --stale", "locks --stale --user ann", "snapshot save --stale backup"} {
		u.until(agent, "lockctl --admin "+agent.Admin()+" "+command, "no leader.*; if that node is an agent, it has no copy of the table: run this command on a server")
		u.shell(server).run("lockctl --admin "+server.Admin()+" "+command).expect(0, "")
	}
}
