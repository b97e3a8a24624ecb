package systest

import (
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testhost"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/systest/farm"
)

// on returns the same farm, with another host for its programs.
func (f *tieFarm) on(host *testhost.Host) *tieFarm {
	moved := *f.jobFarm
	moved.host = host
	must(f.t, f.site.Mount(host))
	return &tieFarm{&moved, f.services}
}

// The cases are the rows of "Which children keep the lock" in the guide on clients.
func TestWhichChildrenKeepTheLock(t *testing.T) {
	withNode := newTieFarmOf(t, farm.Options{Servers: 1, Agents: 1, Bare: 1})
	if withNode == nil {
		return
	}
	withoutNode := withNode.on(withNode.Bare[0])
	const stdio = awaitFunction + `cd "$(mktemp -d)"; mkfifo in
		lockersh --stdio --lock "$1" <in >events &
		exec 3>in; await grep -qs granted events; sh -c 'echo held; exec cat' `
	var programs []*deskProgram
	var kept []string
	for _, c := range []struct {
		name, script          string
		withNode, withoutNode bool
	}{
		{"go", `exec goservice parent "$1"`, true, true},
		{"fork", `exec service.py fork "$1"`, true, true},
		{"pass-fds", `exec service.py pass-fds "$1"`, true, true},
		{"subprocess", `exec service.py subprocess "$1"`, true, false},
		{"c-fork", `exec service.py c-fork "$1"`, true, true},
		{"system", `exec service.py system "$1"`, true, true},
		{"stdio-with-input", stdio + `; exit`, true, true},
		{"stdio-without-input", stdio + `3>&-; exit`, true, false},
	} {
		start := func(f *tieFarm, lock string, keeps bool) {
			// The test's own process group is outside the host's pid namespace, where no node could follow it.
			const inNewGroup = `PATH=/run/jobs/bin:$PATH; exec setsid sh -c "$1" sh "$2"`
			programs = append(programs, startDeskProgram(nobodyShell(t, f.host), inNewGroup, c.script, lock))
			if keeps {
				kept = append(kept, lock)
			}
		}
		start(withNode, c.name+"-with-node", c.withNode)
		start(withoutNode, c.name+"-without-node", c.withoutNode)
	}
	for _, p := range programs {
		p.kill()
	}
	withoutNode.passGrace()
	withNode.awaitHolds(kept...)
	for _, p := range programs {
		p.input.Close()
	}
	withNode.awaitHolds()
}

// No server has a connection of these programs, so the leader must ask the agent.
func TestTiesAtTheAgentOfAnotherHost(t *testing.T) {
	f := newTieFarmOf(t, farm.Options{Servers: 1, Agents: 1, Bare: 1, AgentArgs: []string{"--host", "0.0.0.0"}})
	if f == nil {
		return
	}
	f = f.on(f.Bare[0])
	viaAgent := "export IPCLOCKER_HOST=" + f.agent.Client() + "; "
	var programs []*deskProgram
	for language, path := range f.services {
		for _, mode := range []string{"parent", "idle"} {
			programs = append(programs, startDeskProgram(nobodyShell(t, f.host), viaAgent+`exec "$@"`, path, mode, mode+"-"+language))
		}
	}
	for _, p := range programs {
		p.kill()
	}
	kept := []string{"parent-go", "parent-python"}
	f.awaitHolds(kept...)
	for _, lock := range kept {
		// A waiter on the same host reports the death of the parent.
		err := f.host.Run(testhost.AsUser(t.Context(), viaAgent+`lockersh --lock "$1" --timeout 2 true`, lock))
		if err == nil {
			t.Fatalf("a job has run beside the child that has %s", lock)
		}
	}
	host := f.holds()[0].Host
	testwait.Within(t, time.Minute, "a refusal that names the tie", func() error {
		const forget = `lockctl forget "$1" 2>&1 | tee /dev/stderr | grep -q 'keeps a tie open'`
		return f.servers[0].Machine.Run(testhost.AsRoot(t.Context(), forget, host))
	})
	f.awaitHolds(kept...)
	for _, p := range programs {
		p.input.Close()
	}
	f.awaitHolds()
}
