package systest

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/systest/farm"
)

// TestClientTriesTheNextServer: the first host of the list is dead, and the next one serves the
// client.
func TestClientTriesTheNextServer(t *testing.T) {
	f := start(t, farm.Options{Servers: 3})
	lead := leader(t, f)
	var others []string
	for _, n := range f.Followers(lead) {
		others = append(others, n.Host)
	}
	lead.Kill()
	// The environment has the hosts separated by colons, and one port for all of them.
	t.Setenv("IPCLOCKER_HOST", strings.Join(append([]string{lead.Host}, others...), ":"))
	t.Setenv("IPCLOCKER_PORT", fmt.Sprint(lead.Port))
	ctx := limited(t, time.Minute)
	l, err := locker.Acquire(ctx, locker.Options{Locks: []string{"one"}})
	must(t, err)
	if !l.Locked() {
		t.Error("the client does not have the lock")
	}
	must(t, l.Unlock(ctx))
}

// TestServerWithoutAQuorumTurnsClientsAway: a server without a quorum refuses new clients, so
// that they try other servers. Clients that were queued before the quorum was lost stay
// queued. Connected clients that request a lock later get the error no_leader. When there is a
// quorum again, the server serves queued and new clients.
func TestServerWithoutAQuorumTurnsClientsAway(t *testing.T) {
	f := start(t, farm.Options{Servers: 3})
	survivor := f.Followers(leader(t, f))[0]
	holder := connect(t, survivor.Client())
	must(t, holder.lock("holder", "one", grantTime))
	queued := connect(t, survivor.Client())
	must(t, queued.send("user queued\nlocks one\nblock 1\nLOCK\n\n"))
	if _, _, err := queued.waiting(1, grantTime); err != nil {
		t.Fatal(err)
	}
	late, late2 := connect(t, survivor.Client()), hello(t, survivor.Client())

	began := time.Now()
	var dead []*farm.Node
	for _, n := range f.Followers(survivor) {
		n.Kill()
		dead = append(dead, n)
	}
	// These clients are already connected, and request locks while there is no quorum.
	must(t, late.send("user late\nlocks two\nblock 1\nLOCK\n\n"))
	must(t, late2.send("user late2\nlocks three\nblock 1\nLOCK\n\n"))
	testwait.Within(t, grantTime, "new connections to be refused", func() error {
		w, err := dial(survivor.Client())
		if err != nil {
			return nil
		}
		return errors.Join(errors.New("connected"), w.Close())
	})
	if took := time.Since(began); took < 2*time.Second {
		t.Errorf("new connections were refused after %v, want at least 2 s: an election must not turn clients away", took)
	}
	if err := survivor.Ready(t.Context()); err == nil {
		t.Error("the server without a quorum says that it is ready")
	}
	b, err := late.status(time.Minute)
	if took := time.Since(began); err != nil || b.fault != "no_leader" || took < 5*time.Second || took > 30*time.Second {
		t.Errorf("an old client got %q after %v, %v; want the error no_leader after about 10 s", b.lines, took, err)
	}
	b, err = late2.status(time.Minute)
	if err != nil || !strings.HasPrefix(b.fault, "no_leader ") || !strings.Contains(b.fault, "1 of 3") {
		t.Errorf("a client of proto 2 got %q, %v; want the error no_leader with \"1 of 3\"", b.lines, err)
	}

	must(t, dead[0].Start())
	ready(t, f)
	must(t, connectWhenOpen(t, survivor.Client()).Close())
	// The client that was queued before the quorum was lost is still in the queue.
	must(t, holder.unlock("holder", "one", grantTime))
	must(t, queued.grant("queued", grantTime))
	must(t, connect(t, survivor.Client()).lock("new", "four", grantTime))
}
