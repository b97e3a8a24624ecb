package systest

import (
	"context"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/systest/farm"
)

// inMemory returns a directory for farm.Options.Run. The test must have its own mount namespace.
func inMemory(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	must(t, syscall.Mount("", "/", "", syscall.MS_REC|syscall.MS_PRIVATE, ""))
	must(t, syscall.Mount("tmpfs", dir, "tmpfs", 0, "mode=700"))
	t.Cleanup(func() { _ = syscall.Unmount(dir, syscall.MNT_DETACH) })
	return dir
}

// operator carries out the tasks of the guides for operators in a cluster of three servers and an agent.
type operator struct {
	*desk
	farm   *farm.Farm
	tasks  map[string][]string // the commands of each task that have not run yet
	places *strings.Replacer   // from the names and paths in the tasks to ours
	extra  map[*farm.Node][]string
}

const newAddress = "10.83.0.77"

// operatorTasks returns the commands of each task. A command that begins with "lockerd" has the settings that the
// guides put into the configuration file.
func operatorTasks() map[string][]string {
	return map[string][]string{
		"check the health":                   {"lockctl status", "lockctl doctor n2"},
		"add a server":                       {"lockerd --join n1:1754"},
		"remove a server":                    {"lockctl remove n3"},
		"replace a server":                   {"lockctl remove n2", "lockerd --join n1:1754"},
		"renumber a server":                  {"lockerd --advertise 192.0.2.7 --peer 192.0.2.7:1753 --gossip 192.0.2.7:1754"},
		"change a port":                      {"lockerd --peer 0.0.0.0:2753"},
		"move to new hosts":                  {"lockerd --join n2:1754", "lockctl remove n1"},
		"upgrade":                            {"systemctl restart lockerd", "lockctl status"},
		"back up":                            {"lockctl snapshot save locks.backup", "lockctl snapshot inspect locks.backup"},
		"restore":                            {"lockctl snapshot restore locks.backup --data-dir /var/lib/lockerd", "systemctl restart lockerd"},
		"recover from a lost majority":       {"lockctl recover --data-dir /var/lib/lockerd", "systemctl restart lockerd"},
		"rotate the key":                     {"lockctl keygen >>server.key", "systemctl reload lockerd", "lockctl members"},
		"rotate the log":                     {"cp lockerd.log lockerd.log.1 && truncate -s 0 lockerd.log"},
		"stop new grants":                    {"lockctl pause 'db/*' --wait", "lockctl resume 'db/*'"},
		"empty a host":                       {"lockctl drain n2 --wait", "lockctl resume --node n2"},
		"find out why a lock is not granted": {"lockctl locks db/main", "lockctl pauses"},
		"see who froze what":                 {"lockctl orders --all"},
	}
}

func newOperator(t *testing.T) *operator {
	o := &operator{desk: newDesk(t), tasks: operatorTasks(), extra: make(map[*farm.Node][]string)}
	o.farm = o.start(farm.Options{Servers: 3, Agents: 1, Hosts: true, Args: []string{"--executors", "procs"}, Run: inMemory(t)})
	n := o.farm.Nodes
	o.places = strings.NewReplacer(
		"n1:1754", n[0].Gossip(), "n2:1754", n[1].Gossip(), "192.0.2.7", newAddress,
		"/var/lib/lockerd", n[0].DataDir()+" --settle 3", "lockerd.log", n[0].DataDir()+".log",
	)
	o.env = append(o.env, "IPCLOCKER_KEY_FILE="+o.path("server.key"))
	return o
}

// next returns the next command of a task.
func (o *operator) next(task string) string {
	o.t.Helper()
	list := o.tasks[task]
	if len(list) == 0 {
		o.t.Fatalf("the task %q has no further command", task)
	}
	if o.tasks[task] = list[1:]; len(list) == 1 {
		delete(o.tasks, task)
	}
	return o.places.Replace(list[0])
}

// do runs the next command of a task, until it succeeds. On a busy machine, the cluster may refuse
// a command because a server is slow to answer.
func (o *operator) do(task, pattern string) {
	o.t.Helper()
	o.awaitOutput("(?s)"+pattern+".*status 0\n$", o.next(task)+" || exit; echo status 0")
}

// service stands in for systemd: it applies the next command of a task to the given nodes.
func (o *operator) service(task string, nodes ...*farm.Node) {
	o.t.Helper()
	command := o.next(task)
	for _, n := range nodes {
		switch options, isStart := strings.CutPrefix(command, "lockerd "); {
		case command == "systemctl reload lockerd":
			hangUpOn(o.t, n)
			continue
		case isStart:
			o.extra[n] = append(o.extra[n], strings.Fields(options)...)
			n.SetAccess(append(o.extra[n], "--key-file", o.path("server.key"))...)
		case command != "systemctl restart lockerd":
			o.t.Fatalf("the task %q has the unknown command %q", task, command)
		}
		if n.Running() {
			must1(n.Terminate(limited(o.t, time.Minute)))(o.t)
		}
		must(o.t, n.Start())
		o.awaitServers()
	}
}

// awaitServers waits until all nodes that run are ready, and know exactly the servers that run.
func (o *operator) awaitServers() {
	o.t.Helper()
	ready(o.t, o.farm)
	running := o.farm.Running()
	for _, n := range running {
		testwait.Within(o.t, 2*time.Minute, "the servers at "+n.Name, func() error {
			s, err := n.Status(o.t.Context())
			if err != nil || !s.Ready || len(s.Servers) != len(running)-1 || slices.ContainsFunc(s.Servers, func(v api.ServerStatus) bool { return !v.Voter || !v.Reachable }) {
				return fmt.Errorf("got %+v, %v", s.Servers, err)
			}
			return nil
		})
	}
}

func (o *operator) wipe(nodes ...*farm.Node) {
	for _, n := range nodes {
		n.Kill()
		must(o.t, os.RemoveAll(n.DataDir()))
	}
}

// job starts a command under a lock on the host of a node.
func (o *operator) job(n *farm.Node, lock string) *shellRun {
	o.t.Helper()
	r := o.shell().on(n).start(fmt.Sprintf("IPCLOCKER_HOST=%s exec lockersh --lock %s exec sleep 600", n.Client(), lock))
	r.reap()
	o.awaitOutput("(?m)^"+lock+" ", "lockctl locks "+lock)
	return r
}

func TestAgentShowsTimePassingInAnIdleCluster(t *testing.T) {
	t.Parallel()
	d := newDesk(t)
	agent := start(t, farm.Options{Servers: 3, Agents: 1}).Nodes[3]
	d.use(agent)
	d.awaitOutput("^Paused", "lockctl pause a") // a pause has no deadline, so no log entry follows
	d.awaitOutput(`"ms_ago": [0-9]{4}`, "lockctl pauses --json")
}

// TestDocumentedTasksWorkUnderLoad runs every command of operatorTasks.
func TestDocumentedTasksWorkUnderLoad(t *testing.T) {
	t.Parallel()
	if !inside(t, syscall.CLONE_NEWNET|syscall.CLONE_NEWNS|syscall.CLONE_NEWUTS) {
		return
	}
	o := newOperator(t)
	// All nodes share our kernel. Under a name of our own, we would count as a container of the drained one.
	must(t, syscall.Sethostname([]byte(o.farm.Nodes[0].Hostname())))
	load := startTraffic(t, o.farm, o.path("client.key"))
	for _, tasks := range []func(){o.look, o.pause, o.rotate, o.changeServers} {
		tasks()
		load.goesOn()
	}
	load.finish()
	o.replaceCluster()
	if len(o.tasks) > 0 {
		t.Errorf("the test has not run all commands of %q", slices.Sorted(maps.Keys(o.tasks)))
	}
}

func (o *operator) look() {
	o.awaitServers()
	o.do("check the health", "^(Healthy|NOT HEALTHY: this node serves)") // on a busy machine, disks are slow
	o.awaitOutput(`\nNode +n2 `, o.next("check the health"))
	p := sleeper(o.t, o.farm.Nodes[1])
	o.awaitOutput("^done", fmt.Sprintf("lockctl freeze --node n2 --pid %d -- echo done", p.Process.Pid))
	o.do("see who froze what", `freeze +closed [^\n]*@`)
}

func (o *operator) pause() {
	const why = "find out why a lock is not granted"
	o.do("stop new grants", `Paused: locks db/\*`)
	waiter := o.shell().start("lockersh --lock db/main echo granted >granted")
	o.awaitOutput(`db/main +\(not held\)\n  waits +\S+_ann`, o.next(why))
	o.do(why, `locks db/\* +\S+@\S+ +\S+ +0 +1 `)
	o.do("stop new grants", "Resumed")
	must(o.t, waiter.Wait())

	n2 := o.farm.Nodes[1]
	o.do("empty a host", "^Paused: host "+regexp.QuoteMeta(n2.Hostname())+`\. Still held: 0`)
	o.shell().on(n2).run("lockersh --lock db/main --try true").expect(75, regexp.QuoteMeta("(drained); this host gets no locks, because "))
	o.expect(0, "", "lockersh --lock db/main --try true")
	o.do("empty a host", "Resumed")
}

func (o *operator) rotate() {
	o.do("rotate the key", "")
	o.expect(0, "", deriveKeys)
	o.service("rotate the key", o.farm.Nodes...)
	o.awaitOutput(`(?s)(4 of 4 nodes have it.*){2}`, o.next("rotate the key"))
	n1 := o.farm.Nodes[0]
	o.do("rotate the log", "")
	hangUpOn(o.t, n1)
	if log := n1.Log(); strings.Contains(log, "serving") || strings.Contains(log, "\x00") {
		o.t.Errorf("the log after its rotation is %q", log)
	}
}

func (o *operator) changeServers() {
	n1, n2, n3 := o.farm.Nodes[0], o.farm.Nodes[1], o.farm.Nodes[2]
	o.service("upgrade", o.farm.Nodes...)
	o.do("upgrade", "Ready +yes")
	removed := func(task string, n *farm.Node) {
		o.t.Helper()
		o.do(task, "Removed: "+n.Name)
		if code := must1(n.AwaitExit(limited(o.t, time.Minute)))(o.t); code != 78 {
			o.t.Errorf("the removed server has ended with %d, want 78", code)
		}
		o.wipe(n)
	}
	removed("remove a server", n3)
	o.service("add a server", n3)
	o.wipe(n2)
	o.awaitOutput("warning: server n2 is not reachable", "lockctl --addr "+n1.HTTP()+" status")
	o.awaitOutput("Removed: n2", o.next("replace a server"))
	o.service("replace a server", n2)
	o.shell().on(n3).run("ip addr add "+newAddress+"/24 dev eth0").expect(0, "")
	o.service("renumber a server", n3)
	o.service("change a port", n2)
	o.awaitOutput("(?s)n2 +"+n2.Host+":2753 .*n3 +"+newAddress+":1753 ", "lockctl status")

	o.awaitOutput("Removed: n3", "lockctl remove n3") // from here on, n3's host plays the new host
	o.wipe(n3)
	o.service("move to new hosts", n3)
	removed("move to new hosts", n1)
	must(o.t, n1.Start())
	o.awaitServers()
}

// replaceCluster replaces the cluster twice: after losing the majority, and after losing all servers.
// A client keeps asking for one lock.
func (o *operator) replaceCluster() {
	n1, n2, n3, agent := o.farm.Nodes[0], o.farm.Nodes[1], o.farm.Nodes[2], o.farm.Nodes[3]
	load := &contenders{}
	ctx, stop := context.WithCancel(o.t.Context())
	var workers sync.WaitGroup
	defer workers.Wait()
	defer stop()
	workers.Go(func() {
		// The new cluster may have a hold that the client has already released. HoldLimit ends it.
		options := locker.Options{Hosts: []string{agent.Client()}, User: "worker", Locks: []string{"busy"}, HoldLimit: 2 * time.Second}
		for ctx.Err() == nil { // requests fail while there is no cluster, but fences must always grow
			if err := load.contend(ctx, options, 5*time.Millisecond); err != nil && strings.Contains(err.Error(), "follows fence") {
				o.t.Error(err)
			}
			time.Sleep(100 * time.Millisecond)
		}
	})
	goesOn := func() {
		o.t.Helper()
		testwait.Within(o.t, 2*time.Minute, "a grant of the new cluster", func() error {
			if s, err := n1.Status(ctx); err != nil || s.Counts.Floor == 0 || load.fence.Load() <= s.Counts.Floor {
				return fmt.Errorf("the last fence is %d: %v", load.fence.Load(), err)
			}
			return nil
		})
	}
	kept := o.job(agent, "kept")
	o.awaitOutput(`\bsleep\b`, "curl -sS http://"+n1.HTTP()+"/console/lock?name=kept") // the console knows the command
	o.do("back up", "Digest")
	o.do("back up", "Digest")
	late := o.job(agent, "late")
	o.awaitOutput("(?m)^late ", "lockctl --addr "+n1.HTTP()+" locks") // n1 has this grant

	for _, n := range []*farm.Node{n2, n3, n1} {
		n.Kill()
	}
	o.awaitOutput("critical: no leader", "lockctl status")
	command := o.next("recover from a lost majority")
	o.expect(1, "(?s)Others +n[23], n[23]\n.*nothing was changed", "echo no | "+command)
	damaged := filepath.Join(n1.DataDir(), "snapshots", "1-999999999-1") // a snapshot that has lost its files
	must(o.t, os.Mkdir(damaged, 0o700))
	o.expect(1, "(?s)snapshot .*1-999999999-1 is damaged.*Type yes", "echo no | "+command)
	must(o.t, os.Remove(damaged))
	o.expect(0, "Recovered", "echo yes | "+command)
	o.service("recover from a lost majority", n1)
	goesOn()
	o.expect(0, "(?ms)^kept .*^late ", "lockctl locks")

	must(o.t, n2.Start()) // with its old data
	if code := must1(n2.AwaitExit(limited(o.t, time.Minute)))(o.t); code != 78 || !strings.Contains(n2.Log(), "has replaced it") {
		o.t.Errorf("a server of the lost cluster has ended with %d, want 78", code)
	}
	o.wipe(n2)
	must(o.t, n2.Start())
	o.awaitServers()
	o.expect(0, "(?ms)^kept .*^late ", "lockctl locks --stale --addr "+n2.HTTP())

	o.wipe(n2, n1)
	o.do("restore", "Restored")
	o.service("restore", n1)
	select {
	case <-late.done():
		late.want(76, "(?s).*")
	case <-limited(o.t, time.Minute).Done():
		o.t.Error("the job that the backup lacks still runs")
	}
	goesOn()
	o.expect(75, "busy", "lockersh --lock kept --try true")
	o.expect(0, "", "lockersh --lock late --timeout 60 true")
	if kept.isReaped() {
		o.t.Error("the job in the backup has ended")
	}
}
