package systest

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/test/testhost"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/systest/farm"
)

func TestLocksMoveOnlyOnEvidence(t *testing.T) {
	var cases sync.WaitGroup // they mostly wait, so all run at once
	defer cases.Wait()
	for name, run := range map[string]func(*testing.T){
		"broken_link":      spareHostsBehindBrokenLinks,
		"uneven_outage":    surviveUnevenOutage,
		"forget_and_pause": forgetAndPauseWithFailover,
		"agent_restart":    stayWithTheAgent,
		"old_key":          reportRefusedKey,
	} {
		cases.Go(func() {
			t.Run(name, func(t *testing.T) {
				isInside := inside(t, unix.CLONE_NEWNET|unix.CLONE_NEWNS|unix.CLONE_NEWPID)
				if isInside {
					ownProc(t)
					run(t)
				}
			})
		})
	}
}

// The agent a1 cannot reach the leader. On a2, only a waiter is left, which talks to another server.
func spareHostsBehindBrokenLinks(t *testing.T) {
	dir := t.TempDir()
	program := filepath.Join(dir, "power-off")
	must(t, os.WriteFile(program, []byte("#!/bin/sh\ngrep nodename >>"+dir+"/off\n"), 0o700))
	s := hostScene{t, start(t, farm.Options{
		Machines: true, Servers: 3, Agents: 3,
		Wrap: func(name string) []string {
			if name[0] == 'a' {
				return nil
			}
			return []string{"sh", "-c", `exec "$@" --power-off-command "$0" --power-off-after 2s`, program}
		},
	}), dir}
	awaitLatestFormat(t, s.Farm)
	lead, a1, a2 := leader(t, s.Farm), s.Nodes[3], s.Nodes[4]
	s.job(a1.Machine, "job", "--dhost "+a1.Client()+" --lock one 'echo runs; sleep 170'")
	s.job(a2.Machine, "mute", "--dhost "+a2.Client()+" --lock two --for 1")
	s.soon("cat job mute", "runs\nstatus 0")
	s.job(lead.Machine, "next", "--lock one --lock two --all true")
	s.job(a2.Machine, "waiter", "--dhost "+s.Followers(lead)[0].Client()+" --lock two true")
	awaitWaiters(t, lead, "two", 2)
	must(t, a1.Machine.Run(exec.Command("ip", "route", "add", "blackhole", lead.Host)))
	a2.Kill()

	s.soon("lockctl hosts", `a1.test +\S+ +unwatched .*a2.test +\S+ +unwatched`)
	s.now("lockctl forget a1; lockctl forget a2", "a1 still answers.*a2 still answers .a waiter")
	s.now("ls off", "No such file")
	must(t, a2.Cut())
	s.now("lockctl break --now one", "exit 0")
	s.soon("cat job", "status 76") // only another node can have told it
	s.soon("cat off", "^nodename=a2.test\nexit")
}

// The waiters return first, and the holders later than their head start allows.
func surviveUnevenOutage(t *testing.T) {
	const failover = 20 * time.Second
	y := newYard(t, farm.Options{Agents: 2, Bare: 2})
	hold := func(host, lock string) *yardJob { return y.hold(host, lock, "--failover", failover.String()) }
	holders := []*yardJob{hold("a1", "agent"), hold("b1", "bare"), hold("b1", "new")}
	waiters := []*yardJob{y.queue("a2", "agent"), y.queue("b2", "bare")}
	y.cutClients()
	time.Sleep(failover)
	y.heal("a2", "b2")
	waiters = append(waiters, y.queue("a2", "new"))
	time.Sleep(8 * time.Second)
	y.heal("a1", "b1")
	for _, j := range holders {
		j.awaitSteps(1)
	}
	y.finish(slices.Concat(holders, waiters)...)
}

func forgetAndPauseWithFailover(t *testing.T) {
	y := newYard(t, farm.Options{Agents: 1, Bare: 4})
	s := hostScene{t, y.Farm, y.dir}
	lost := []*yardJob{y.hold("a1", "forgotten", "--failover", "25s"), y.hold("b1", "paused"), y.hold("b2", "drained"), y.hold("b3", "now", "--failover", "1h")}
	kept, next := y.hold("b1", "kept"), y.queue("b4", "forgotten")
	y.cut("a1", "b1", "b2", "b3")
	s.soon("lockctl status", "b3.test has been silent")
	s.now("{ lockctl status; lockctl hosts; } | grep -c forget", "^0")
	s.now("lockctl forget b3 --now; lockctl why now", "Forgotten.*not held")
	s.now("lockctl pause kept; lockctl pause paused --wait >/dev/null & lockctl drain --host b2 --wait >/dev/null & lockctl forget a1; wait; lockctl locks --host a1",
		"Forgotten: a1.*Nothing is held")
	next.awaitSteps(3)
	y.heal("a1", "b1", "b2", "b3")
	for _, j := range lost {
		j.wantStatus(76)
	}
	kept.awaitSteps(1)
	y.finish(next, kept)
}

// initScene is the cluster of lockctl init, with one server and one agent.
type initScene struct {
	hostScene
	server, agent *farm.Node
}

func newInitScene(t *testing.T) initScene {
	f := start(t, farm.Options{Init: true, Agents: 1})
	awaitLatestFormat(t, f)
	return initScene{hostScene{t, f, t.TempDir()}, f.Nodes[0], f.Nodes[1]}
}

// user runs a script on the agent's host, in the background. Its output goes to a file with the given name.
func (s initScene) user(name, script string) {
	sh := nobodyShell(s.T, s.agent.Machine)
	sh.dir = "/"
	sh.script(script).startInto(filepath.Join(s.dir, name))
}

// soonSays is soon for lockctl. It uses the server's admin socket, because the HTTP port is private.
func (s initScene) soonSays(script, pattern string) {
	s.Helper()
	s.soon(`unset LOCKERD_HTTP IPCLOCKER_HOST; lockctl() { command lockctl --admin "$LOCKERD_ADMIN" "$@"; }; `+script, pattern)
}

// noneAtServer returns an error if a client on the agent's host is connected to the server.
func (s initScene) noneAtServer() error {
	return s.agent.Machine.Run(testhost.AsRoot(s.Context(), `sleep 0.2; ! ss -Htn state established dst "$1" | grep .`, s.server.Client()))
}

func stayWithTheAgent(t *testing.T) {
	s := newInitScene(t)
	s.user("jobs", "for i in 1 2 3; do lockersh --lock db sleep 170 & done; wait")
	s.soonSays("lockctl why db", "PLACE.*\n2 ")
	for _, n := range []*farm.Node{s.server, s.agent} {
		must(t, n.Signal(syscall.SIGSTOP))
		s.user("new", "lockersh --lock new echo ran")
		time.Sleep(2 * time.Second)
		must(t, s.noneAtServer())
		must(t, n.Signal(syscall.SIGCONT))
		s.soon("cat new", "ran")
	}
	queue := func() (tickets []uint64) {
		for _, w := range must1(s.server.API().Why(t.Context(), "db", ""))(t).Waiters {
			tickets = append(tickets, w.Ticket)
		}
		return tickets
	}
	before := queue()

	must1(s.agent.Terminate(limited(t, time.Minute)))(t)
	s.user("for", "lockersh --lock shell --for $$; echo taken")
	s.soonSays("lockctl why shell", "shell is held")
	if s.noneAtServer() == nil {
		t.Fatal("the jobs have not moved to the server")
	}
	must(t, s.agent.Start())
	s.soon("cat for", "^taken")
	testwait.Within(t, time.Minute, "the return of all jobs", s.noneAtServer)
	if after := queue(); !slices.Equal(after, before) {
		t.Errorf("the queue was %v, and is now %v", before, after)
	}
}

func reportRefusedKey(t *testing.T) {
	s := newInitScene(t)
	root := rootShell(t, s.agent.Machine)
	root.run("install -o nobody -m 600 /etc/lockerd/client.key /run/copy.key").expect(0, "")
	s.user("job", "IPCLOCKER_KEY_FILE=/run/copy.key lockersh --dhost localhost,"+s.server.Client()+" --lock db --failover 8s 'echo runs; sleep 170'")
	s.soon("cat job", "runs")
	root.run("umask 077; lockctl keygen >/run/copy.key").expect(0, "")
	s.agent.Kill()
	must(t, s.agent.Start())
	s.soon("cat job", "refuses the key")
	s.soonSays("lockctl why db; lockctl status; lockctl locks", "only its node vouches.*only their nodes vouch.*, vouched")
	root.run("cat /etc/lockerd/client.key >/run/copy.key").expect(0, "")
	s.soonSays("lockctl why db", "fails over if")
}

func TestWhyNamesTheProcessThatPinsAHold(t *testing.T) {
	s := hostScene{t, start(t, farm.Options{}), t.TempDir()}
	awaitLatestFormat(t, s.Farm)
	for i, c := range []struct{ by, want string }{
		{"sudo (pid 4711)", `pinned by sudo \(pid 4711\):`},
		{"a\nUNLOCK\x1b\xff" + strings.Repeat("é", 600), `pinned by a\?UNLOCK\?.*é\.\.\.:`},
		{"", "pinned:"},
	} {
		lock := fmt.Sprint("lock", i)
		holdWith(t, locker.Options{
			Hosts: []string{s.Nodes[0].Client()}, Locks: []string{lock}, Failover: 2 * time.Second,
			Hooks: locker.Hooks{Pinned: func() bool { return true }, PinnedBy: func() string { return c.by }},
		})
		s.soon("lockctl why "+lock, c.want)
	}
}
