package systest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/lockerd/lockerd/client/admin"
	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/conn/keys"
	"github.com/lockerd/lockerd/internal/conn/keys/keystest"
	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/systest/farm"
)

func TestAdministrationFromClientTOML(t *testing.T) {
	key := keystest.File(t, keys.Server, keys.New())
	f := start(t, farm.Options{Servers: 3, Agents: 1, Key: key})
	agent, source := f.Nodes[3], leader(t, f)
	u := newUser(t, f)
	config := fmt.Sprintf("servers = [%q]\nhttp = [%q, %q]\nkey-file = %q\n", agent.Client(), source.HTTP(), agent.HTTP(), key)
	must(t, os.WriteFile(filepath.Join(u.home, "client.toml"), []byte(config), 0o600))
	const setUp = "export LOCKERD_CLIENT_CONFIG=$HOME/client.toml LOCKERD_ADMIN=$HOME/none; "

	// A watch through an agent survives a change of the leader.
	events := must1(agent.API().Watch(limited(t, 4*grantTime), "a"))(t)
	defer events.Close()
	u.start(nil, setUp+"lockctl --local transfer && lockersh --lock other true && lockersh --lock a true").want(0, `Leader: n\d\n`)
	if e := must1(events.Next())(t); e.Kind != "granted" || e.Locks[0] != "a" {
		t.Errorf("got %+v, want the grant of a", e)
	}

	// The first address hangs from now on.
	must(t, source.Signal(syscall.SIGSTOP))
	u.start(nil, setUp+"lockctl pause p && lockctl resume p").want(0, `Paused: lock p.*\nResumed: lock p.\n`)
	u.start(nil, setUp+`
		lockersh --lock db/1 -- sh -c 'touch out; until grep -q waiting out; do sleep 0.05; done; echo job >>out' &
		until [ -e out ]; do sleep 0.05; done
		`+testenv.Program(t, "./../docs/examples/maintain")+` db/ echo maintenance >>out; cat out; lockctl pauses`,
	).want(0, `waiting for "db/1"\njob\nmaintenance\nNo grants are held back.\n`)

	source.Kill()
	var err error
	for err == nil {
		_, err = events.Next()
	}
	if !errors.Is(err, admin.ErrNoAnswer) || !strings.Contains(err.Error(), "events were lost") {
		t.Errorf("the server of the events has died: got %v", err)
	}
}

func TestGoProgramFreezesAProcess(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("executors need root")
	}
	run := must1(os.MkdirTemp("/dev/shm", "lockerd-"))(t)
	t.Cleanup(func() { os.RemoveAll(run) })
	n := start(t, farm.Options{Args: []string{"--executors", "procs"}, Run: run}).Nodes[0]
	// A node spares the descendants of its socket's clients, so the victim must be an orphan.
	out := must1(exec.Command("sh", "-c", "sleep 300 >/dev/null 2>&1 & printf $!").Output())(t)
	victim := must1(os.FindProcess(must1(strconv.Atoi(string(out)))(t)))(t)
	t.Cleanup(func() { victim.Kill() })
	stopped := func() bool {
		return strings.Contains(string(must1(os.ReadFile(fmt.Sprintf("/proc/%d/stat", victim.Pid)))(t)), ") T ")
	}
	c, ctx := n.AdminAPI(), limited(t, 2*grantTime)
	order := api.FreezeSpec{Targets: []api.FreezeTarget{{Kind: "processes", PIDs: []int{victim.Pid}}}}.On(n.Name)
	var during bool
	must(t, c.Freeze(ctx, order, func(context.Context, api.OrderInfo) error { during = stopped(); return nil }))
	if !during || stopped() {
		t.Errorf("stopped during the freeze: %v; after it: %v", during, stopped())
	}
	err := c.Freeze(ctx, order, func(_ context.Context, o api.OrderInfo) error {
		_, err := c.Thaw(ctx, api.ThawRequest{ID: o.ID})
		return err
	})
	if !errors.Is(err, admin.ErrThawed) {
		t.Errorf("somebody else has thawed: got %v", err)
	}
}
