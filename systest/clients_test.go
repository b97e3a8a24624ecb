package systest

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/systest/farm"
)

// Times of a caller, in seconds.
const (
	shortWait  = 4 // less than the time for one connection attempt
	longWait   = 120
	shortLease = 6
)

// arena runs the same steps with each kind of client.
//
// A caller is a command with the arguments LOCK TIMEOUT LEASE. It takes the lock, prints "held",
// releases the lock at the end of its input, and exits with 0. SIGINT cancels it. A library's
// caller then lives on, so that its death cannot free the lock.
type arena struct {
	*user
	commands map[string]string // by kind of client
	hosts    string            // the callers' IPCLOCKER_HOST
	witness  *farm.Node        // a server that works
}

// callers has one caller of each kind. Each has its own lock.
type callers []*caller

type caller struct {
	*shellRun
	lock    string
	input   io.Closer
	blocker *locker.Locker
}

func TestAllClientsSurviveTheSameFaults(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	if !inside(t, syscall.CLONE_NEWNET|syscall.CLONE_NEWNS) {
		return
	}
	commands := map[string]string{
		"go":       testenv.Program(t, "./testdata/caller") + ` "$@"`,
		"lockersh": `lockersh --quiet --lock $1 --timeout $2 --lease $3 -- sh -c 'echo held; exec cat'`,
	}
	if _, err := exec.LookPath("python3"); err == nil {
		commands["python"] = fmt.Sprintf(`env PYTHONPATH='%s/../client/python' python3 -B '%[1]s/testdata/caller/caller.py' "$@"`, must1(os.Getwd())(t))
	} else {
		t.Log("python3 is missing, so its client is left out")
	}
	f := start(t, farm.Options{Servers: 3, Hosts: true})
	run := func(name string, scenario func(a *arena, first *farm.Node)) {
		passed := t.Run(name, func(t *testing.T) {
			ready(t, f)
			lead := leader(t, f)
			others := f.Followers(lead)
			scenario(&arena{newUser(t, f), commands, others[0].Client() + "," + others[1].Client() + "," + lead.Client(), lead}, others[0])
		})
		if !passed {
			t.FailNow() // a server may still be down
		}
	}
	hung := func(a *arena, n *farm.Node) {
		a.loseFirstServer(func() error { return n.Signal(syscall.SIGSTOP) }, func() error { return n.Signal(syscall.SIGCONT) })
	}
	run("off", func(a *arena, n *farm.Node) { a.loseFirstServer(func() error { n.Kill(); return nil }, n.Start) })
	run("hung", hung)
	run("vanished", func(a *arena, n *farm.Node) { a.loseFirstServer(n.Cut, n.Heal) })
	run("one_name", func(a *arena, n *farm.Node) { a.useOneName(); hung(a, n) })
	run("restart", func(a *arena, _ *farm.Node) { a.restartAll() })
	run("cancel", func(a *arena, _ *farm.Node) { a.cancelAroundTheGrant() })
}

// loseFirstServer lets the first server fail while there are clients in every state.
func (a *arena) loseFirstServer(fail, repair func() error) {
	waiting, cancelled := a.queue("waiting"), a.queue("cancelled")
	leased, holding := a.ask("leased", longWait, shortLease).held(), a.ask("holding", longWait, 0).held()
	must(a.t, fail())
	failed := time.Now()
	for _, c := range cancelled {
		c.unblock() // the grant goes to the failed server
		must(a.t, c.Process.Signal(os.Interrupt))
	}
	a.timed("release", holding.release)
	a.timed("start, lock and release", func() { a.ask("fresh", shortWait, 0).held().release() })
	for _, c := range waiting {
		c.unblock()
	}
	waiting.held().release()
	time.Sleep(time.Until(failed.Add(shortLease * time.Second)))
	leased.release()
	a.awaitEmptyTable()
	must(a.t, repair())
	ready(a.t, a.farm)
	a.awaitEmptyTable() // the server may have executed old requests
}

func (a *arena) restartAll() {
	waiting, holding := a.queue("waiting"), a.ask("holding", longWait, 0).held()
	for _, n := range a.farm.Nodes {
		n.Kill()
	}
	fresh := a.ask("fresh", 25, 0) // less than locker.DefaultConnectDelay
	time.Sleep(2 * time.Second)
	for _, n := range a.farm.Nodes {
		must(a.t, n.Start())
	}
	fresh.held().release()
	holding.release()
	for _, c := range waiting {
		c.unblock()
	}
	waiting.held().release()
	a.awaitEmptyTable()
}

func (a *arena) cancelAroundTheGrant() {
	for i := range 6 {
		for _, c := range a.queue(fmt.Sprint("cancelled", i)) {
			time.AfterFunc(time.Duration(i*i)*200*time.Microsecond, func() { _ = c.Process.Signal(os.Interrupt) })
			c.unblock()
		}
		a.awaitEmptyTable()
	}
}

// useOneName gives the addresses of all servers to one name, in this test's mount namespace.
func (a *arena) useOneName() {
	text := "127.0.0.1 localhost " + must1(os.Hostname())(a.t) + "\n"
	for _, addr := range strings.Split(a.hosts, ",") {
		host, port, _ := strings.Cut(addr, ":")
		text, a.hosts = text+host+" locks.test\n", "locks.test:"+port
	}
	path := filepath.Join(a.home, "hosts")
	must(a.t, os.WriteFile(path, []byte(text), 0o644))
	must(a.t, syscall.Mount("", "/", "", syscall.MS_REC|syscall.MS_PRIVATE, ""))
	must(a.t, syscall.Mount(path, "/etc/hosts", "", syscall.MS_BIND, ""))
	a.t.Cleanup(func() { must(a.t, syscall.Unmount("/etc/hosts", syscall.MNT_DETACH)) })
}

func (a *arena) timed(what string, step func()) {
	began := time.Now()
	step()
	a.t.Logf("%s: %v for the slowest client", what, time.Since(began).Round(time.Millisecond))
}

func (a *arena) ask(role string, timeout, lease int) (all callers) {
	for kind, command := range a.commands {
		c := &caller{lock: role + "-" + kind}
		c.shellRun = a.shell(nil).script(fmt.Sprintf("set -- %s %d %d; exec %s", c.lock, timeout, lease, command))
		c.Env = append(c.Env, "IPCLOCKER_HOST="+a.hosts)
		c.input = must1(c.StdinPipe())(a.t)
		c.start()
		all = append(all, c)
	}
	return all
}

// queue returns callers that wait behind a blocker.
func (a *arena) queue(role string) callers {
	blockers := make(map[string]*locker.Locker)
	holder := exec.CommandContext(a.t.Context(), "sleep", "3600") // lockersh would warn of a hold of this process, its ancestor
	must(a.t, holder.Start())
	a.t.Cleanup(func() { _ = holder.Wait() })
	for kind := range a.commands {
		o := locker.Options{Hosts: []string{a.witness.Client()}, Locks: []string{role + "-" + kind}, PID: holder.Process.Pid}
		l := must1(locker.Acquire(a.t.Context(), o))(a.t)
		blockers[l.LockName()] = l
	}
	all := a.ask(role, longWait, 0)
	for _, c := range all {
		c.blocker = blockers[c.lock]
		a.awaitTable("a waiter for "+c.lock, func(table locker.Table) bool {
			return slices.ContainsFunc(table.Waiters, func(w locker.WaiterInfo) bool { return w.Locks[0] == c.lock })
		})
	}
	return all
}

// awaitTable waits for less time than the cluster keeps the waiters of a lost node.
func (a *arena) awaitTable(what string, ok func(locker.Table) bool) {
	a.t.Helper()
	l := must1(locker.New(locker.Options{Hosts: []string{a.witness.Client()}}))(a.t)
	testwait.Within(a.t, 20*time.Second, what, func() error {
		table, err := l.Table(a.t.Context())
		if err == nil && !ok(table) {
			return fmt.Errorf("the table has %+v", table)
		}
		return err
	})
}

func (a *arena) awaitEmptyTable() {
	a.t.Helper()
	a.awaitTable("an empty table", func(table locker.Table) bool { return len(table.Holds)+len(table.Waiters) == 0 })
}

func (c *caller) unblock() { must(c.t, c.blocker.Unlock(c.t.Context())) }

func (all callers) held() callers {
	for _, c := range all {
		c.shows("held\n")
	}
	return all
}

func (all callers) release() {
	for _, c := range all {
		must(c.t, c.input.Close())
	}
	for _, c := range all {
		c.want(0, "held\n")
	}
}

func TestCronAndAShellShareTheConfiguredCluster(t *testing.T) {
	t.Parallel()
	f := start(t, farm.Options{})
	u := newUser(t, f)
	_, end := u.hold(f.Nodes[0], "--local --lock a")
	defer end()
	const cron = `env -i HOME="$HOME" PATH="$PATH" LOCKERD_CLIENT_CONFIG=client.toml lockersh --local --try --lock a echo twice`
	u.start(nil, `echo 'servers = "`+f.Nodes[0].Client()+`"' >client.toml; `+cron).want(75, "lockersh: the lock is busy.*\n")
	u.start(nil, `echo 'sever = "a"' >>client.toml; `+cron).want(64, `.*client.toml, line 2: unknown key "sever".*\n`)
}
