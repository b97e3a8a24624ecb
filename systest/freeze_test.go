package systest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/systest/farm"
)

// cutsEnv names the variable with the number of group snapshots to take. The default is small.
const cutsEnv = "SYSTEST_CUTS"

func number(name string, usual int) int {
	if n, err := strconv.Atoi(os.Getenv(name)); err == nil {
		return n
	}
	return usual
}

// site has three servers with executors, and an agent without. Each node runs on a simulated host,
// with its own network and host name. Each server also has its own file system, which every server
// mounts at the same path.
type site struct {
	t         *testing.T
	farm      *farm.Farm
	dir       string    // on a tmpfs
	data      string    // where each node sees its own volume
	volumes   []*volume // of n1, n2 and n3
	protected *volume   // all nodes see it, and --protect names it
	disks     *volume   // contains the nodes' data directories
	partial   string    // mounted on n1 and n3 only
	cgroups   bool      // each node sees its own cgroup at dir/cg
}

func newSite(t *testing.T) *site {
	t.Helper()
	ownProc(t)
	must(t, unix.Mount("tmpfs", "/run", "tmpfs", 0, "mode=755"))
	s := &site{t: t, dir: "/run/site", data: "/run/site/data", partial: "/run/site/some"}
	for _, d := range []string{s.dir, s.data, s.partial, s.dir + "/cg", s.dir + "/hooks", s.dir + "/guards"} {
		must(t, os.Mkdir(d, 0o755))
	}
	must(t, os.Mkdir(s.dir+"/mem", 0o755))
	must(t, unix.Mount("tmpfs", s.dir+"/mem", "tmpfs", 0, ""))
	for i, kind := range []string{"ext4", "xfs", "ext4"} {
		size := int64(32 << 20)
		if kind == "xfs" {
			size = 300 << 20 // the smallest size that mkfs.xfs accepts
		}
		s.volumes = append(s.volumes, newVolume(t, s.dir, fmt.Sprint("v", i+1), kind, size))
	}
	s.protected = newVolume(t, s.dir, "kept", "ext4", 16<<20)
	s.disks = newVolume(t, s.dir, "disks", "ext4", 512<<20)
	must(t, os.WriteFile(s.dir+"/hooks/10-note", []byte("#!/bin/sh\necho $1 $LOCKERD_ACTION $LOCKERD_TARGETS >>"+s.hooked()+"\n"), 0o755))
	s.cgroups = s.makeCgroups()
	t.Setenv("TMPDIR", s.disks.dir)
	s.farm = start(t, farm.Options{Servers: 3, Agents: 1, Hosts: true, Run: s.dir + "/guards", Wrap: s.wrap, Args: []string{
		"--protect", s.protected.dir, "--hook-timeout", "10s",
	}})
	return s
}

// hooked returns the path of the file to which the hooks write.
func (s *site) hooked() string { return s.dir + "/hooked" }

// wrap gives a node its own mounts. The agent gets no executors.
func (s *site) wrap(name string) []string {
	script := `exec "$@"`
	if i := slices.Index([]string{"n1", "n2", "n3"}, name); i >= 0 {
		script = "mount --bind " + s.volumes[i].dir + " " + s.data + "; export LOCKERD_EXECUTORS=procs,fs LOCKERD_HOOKS=" + s.dir + "/hooks; " + script
		if name != "n2" {
			script = "mount --bind " + s.volumes[i].dir + " " + s.partial + "; " + script
		}
		if s.cgroups {
			script = "mount --bind " + s.cgroup(name) + " " + s.dir + "/cg; " + script
		}
	}
	return []string{"unshare", "--mount", "sh", "-ec", script, "sh"}
}

func (s *site) cgroup(node string) string {
	return filepath.Join(cgroupRoot(), "systest-"+node+"-"+s.id())
}

// id distinguishes the cgroups of this site from those of other test runs.
func (s *site) id() string {
	link, err := os.Readlink("/proc/self/ns/net")
	must(s.t, err)
	return strings.Trim(strings.TrimPrefix(link, "net:"), "[]")
}

// cgroupRoot returns where cgroups of version 2 are mounted, or "".
func cgroupRoot() string {
	for _, d := range []string{"/sys/fs/cgroup", "/sys/fs/cgroup/unified"} {
		var s unix.Statfs_t
		if unix.Statfs(d, &s) == nil && s.Type == unix.CGROUP2_SUPER_MAGIC {
			return d
		}
	}
	return ""
}

func (s *site) makeCgroups() bool {
	if cgroupRoot() == "" {
		return false
	}
	for _, n := range []string{"n1", "n2", "n3"} {
		dir := s.cgroup(n)
		if err := os.Mkdir(dir, 0o755); err != nil {
			return false // read-only, as in a container
		}
		s.t.Cleanup(func() { _ = os.Remove(dir) })
	}
	return true
}

// node returns the node with that name.
func (s *site) node(name string) *farm.Node {
	i := slices.IndexFunc(s.farm.Nodes, func(n *farm.Node) bool { return n.Name == name })
	return s.farm.Nodes[i]
}

// shell returns a shell on the host of a node.
func (s *site) shell(node string) shell {
	n := s.node(node)
	env := append(farm.Environ(), "LOCKERD_ADMIN="+n.Admin(), "LOCKERD_HTTP="+n.HTTP(), "PATH="+filepath.Dir(lockctl)+":"+os.Getenv("PATH"))
	return shell{t: s.t, host: n, env: env, attr: syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}}
}

// lockctl prepares a run of lockctl on the host of a node.
func (s *site) lockctl(node string, words ...string) *shellRun {
	return s.shell(node).program(append([]string{lockctl}, words...)...)
}

// expect runs lockctl, and checks its exit status and its output.
func (s *site) expect(code int, pattern, node string, words ...string) (stdout string) {
	s.t.Helper()
	got, out, errs := s.lockctl(node, words...).runApart()
	if got != code || !regexp.MustCompile(pattern).MatchString(out+errs) {
		s.t.Errorf("lockctl %s: exit status %d, want %d and %q:\n%s%s", strings.Join(words, " "), got, code, pattern, out, errs)
	}
	return out
}

// wantWritable checks that all volumes can be written without delay.
func (s *site) wantWritable(why string) {
	s.t.Helper()
	for _, v := range append(slices.Clone(s.volumes), s.protected, s.disks) {
		if _, err := v.written(10 * time.Second); err != nil {
			s.t.Fatalf("%s: %v", why, err)
		}
	}
}

const all = "n1,n2,n3"

func TestFreezeOnNodes(t *testing.T) {
	s := onSite(t)
	if s == nil {
		return
	}
	t.Run("snapshot", s.with((*site).snapshots))
	t.Run("processes", s.with((*site).processes))
	t.Run("cgroups", s.with((*site).cgroupsOnNodes))
	t.Run("refused", s.with((*site).refused))
	t.Run("own_output", s.with((*site).ownOutput))
	t.Run("without_command", s.with((*site).withoutCommand))
	t.Run("lock", s.with((*site).underLock))
	t.Run("reports", s.with((*site).reports))
	t.Run("stopped_node", s.with((*site).stoppedNode))
	t.Run("aborted", s.with((*site).abortFreezes))
}

// onSite runs the test again inside new namespaces, and sets up the site there. Outside, it
// returns nil.
func onSite(t *testing.T) *site {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("freezing needs root")
	}
	var files []*os.File
	if os.Getenv(insideEnv) == "" {
		files = []*os.File{startRescuer(t)}
	}
	if !inside(t, unix.CLONE_NEWNET|unix.CLONE_NEWNS|unix.CLONE_NEWPID, files...) {
		return nil
	}
	unix.CloseOnExec(rescueFD)
	return newSite(t)
}

func (s *site) with(f func(*site)) func(*testing.T) {
	return func(t *testing.T) {
		on := *s
		on.t = t
		f(&on)
		if !t.Failed() {
			on.wantWritable("afterwards")
		}
	}
}

const recordsFile = "records"

// writers append numbered records, one at a time, each to the volume of its node. They share one lock,
// so the records are written in the order of their numbers.
type writers struct {
	last atomic.Int64 // last record that was written
	stop context.CancelFunc
	done sync.WaitGroup
}

func (s *site) startWriters() *writers {
	ctx, cancel := context.WithCancel(context.Background())
	w := &writers{stop: cancel}
	for i, v := range s.volumes {
		f, err := os.OpenFile(filepath.Join(v.dir, recordsFile), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
		must(s.t, err)
		l, err := locker.New(locker.Options{
			Hosts: []string{s.farm.Nodes[i].Client()}, Locks: []string{"records"}, User: fmt.Sprint("writer", i), HoldLimit: locker.NoLimit,
		})
		must(s.t, err)
		w.done.Go(func() {
			defer f.Close()
			defer l.Close()
			for ctx.Err() == nil {
				if l.Lock(ctx) != nil {
					continue
				}
				n := w.last.Load() + 1 // only the holder of the lock changes w.last
				if _, err := fmt.Fprintln(f, n); err == nil {
					w.last.Store(n)
				}
				_ = l.Unlock(context.Background())
			}
		})
	}
	return w
}

// end stops the writers, and waits for them. Call end only when nothing is frozen, because a
// writer cannot end while its volume is frozen.
func (w *writers) end() {
	w.stop()
	w.done.Wait()
}

// snapshots copies three devices several times. Each time, the three copies must be consistent: if
// they contain a record, they must also contain all earlier records.
func (s *site) snapshots() {
	w := s.startWriters()
	defer w.end()
	script := ""
	for i, v := range s.volumes {
		script += fmt.Sprintf("cp --sparse=always %s %s/copy%d; ", v.image, s.dir, i)
	}
	rounds := number(cutsEnv, 3)
	for round := range rounds {
		from := w.last.Load()
		testwait.Within(s.t, 20*time.Second, "records", func() error {
			if w.last.Load() < from+20 {
				return errors.New("fewer than 20 new records")
			}
			return nil
		})
		before := w.last.Load()
		node := s.farm.Nodes[round%3].Name
		code, out, errs := s.lockctl(node, "fsfreeze", "--verbose", "--node", all, s.data, "--", "sh", "-ec", script).runApart()
		if code != 0 {
			s.t.Fatalf("round %d: exit status %d: %s%s", round, code, out, errs)
		}
		found := map[int64]int{}
		last := int64(0)
		for i, v := range s.volumes {
			for _, line := range strings.Fields(v.copied(s.t, fmt.Sprintf("%s/copy%d", s.dir, i))) {
				n, err := strconv.ParseInt(line, 10, 64)
				must(s.t, err)
				found[n]++
				last = max(last, n)
			}
		}
		if last < before || int64(len(found)) != last {
			s.t.Fatalf("round %d: the copies have %d of the records 1 to %d, want all of them, and at least the %d that were written before", round, len(found), last, before)
		}
		for n, times := range found {
			if times != 1 {
				s.t.Fatalf("round %d: the copies have record %d %d times, want once", round, n, times)
			}
		}
		s.t.Logf("round %d: the copies have the records 1 to %d; %d were written before the command: %s", round, last, before, lastLine(errs))
	}
}

func lastLine(s string) string {
	s = strings.TrimSpace(s)
	return s[strings.LastIndexByte(s, '\n')+1:]
}

// sleeper starts a process with a child.
func (s *site) sleeper() (parent, child string) {
	s.t.Helper()
	c := exec.Command("sh", "-c", "sleep 1000 & wait")
	c.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Pdeathsig: syscall.SIGKILL}
	must(s.t, c.Start())
	s.t.Cleanup(func() {
		_ = syscall.Kill(-c.Process.Pid, syscall.SIGKILL)
		_ = c.Wait()
	})
	pid := c.Process.Pid
	testwait.Within(s.t, 10*time.Second, "a child", func() error {
		b, err := os.ReadFile(fmt.Sprintf("/proc/%d/task/%d/children", pid, pid))
		if child = strings.TrimSpace(string(b)); err != nil || child == "" {
			return fmt.Errorf("the process has no child yet (error: %v)", err)
		}
		return nil
	})
	return strconv.Itoa(pid), child
}

// state returns the state letter from /proc/PID/stat; see proc_pid_stat(5).
func state(pid string) string {
	b, err := os.ReadFile("/proc/" + pid + "/stat")
	if err != nil {
		return err.Error()
	}
	_, rest, _ := strings.Cut(string(b), ") ")
	return rest[:1]
}

// show returns a shell command that prints the states of processes.
func show(pids ...string) string {
	return "for p in " + strings.Join(pids, " ") + "; do sed 's/.*) \\(.\\).*/\\1/' /proc/$p/stat; done"
}

func (s *site) processes() {
	parent, child := s.sleeper()
	other, _ := s.sleeper()
	both := show(parent, child, other)
	for _, c := range []struct{ target, pid, want string }{
		{"--tree", parent, "T\nT\nS\n"},
		{"--session", parent, "T\nT\nS\n"},
		{"--pid", child + "," + other, "S\nT\nT\n"},
	} {
		// A process that was just started or thawed may still wait for a processor.
		testwait.Within(s.t, grantTime, "the processes to sleep", func() error {
			if states := state(parent) + state(child) + state(other); states != "SSS" {
				return fmt.Errorf("their states are %s", states)
			}
			return nil
		})
		code, out, errs := s.lockctl("n2", "freeze", "--node", "n1", c.target, c.pid, "--", "sh", "-c", both+"; exit 7").runApart()
		if code != 7 || out != c.want {
			s.t.Errorf("%s: exit status %d, states %q, want 7 and %q: %s", c.target, code, out, c.want, errs)
		}
		for _, pid := range []string{parent, child, other} {
			if st := state(pid); st != "S" && st != "R" { // a process that has just been woken up may run
				s.t.Errorf("%s: process %s is in state %s after the thaw, want S", c.target, pid, st)
			}
		}
	}
	s.expect(1, "n1: .*no process 999999999", "n2", "freeze", "--node", "n1", "--pid", "999999999", "--", "true")
	s.expect(143, "", "n2", "freeze", "--node", "n1", "--pid", parent, "--", "sh", "-c", "kill $$")
}

// cgroupsOnNodes freezes a cgroup on two of the nodes with one order.
func (s *site) cgroupsOnNodes() {
	if !s.cgroups {
		s.t.Skip("no writable cgroups of version 2")
	}
	events := ""
	for _, n := range []string{"n1", "n2", "n3"} {
		c := exec.Command("sleep", "1000")
		c.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
		must(s.t, c.Start())
		s.t.Cleanup(func() {
			_ = c.Process.Kill()
			_ = c.Wait()
		})
		must(s.t, os.WriteFile(s.cgroup(n)+"/cgroup.procs", []byte(strconv.Itoa(c.Process.Pid)), 0o600))
		events += " " + s.cgroup(n) + "/cgroup.events"
	}
	look := []string{"sh", "-c", "grep -h frozen" + events}
	words := append([]string{"freeze", "--node", "n1,n2", "--cgroup", s.dir + "/cg", "--"}, look...)
	_, out, errs := s.lockctl("n3", words...).runApart()
	if out != "frozen 1\nfrozen 1\nfrozen 0\n" {
		s.t.Errorf("during the freeze, the cgroups are\n%s, want 1, 1 and 0: %s", out, errs)
	}
	if out, err := exec.Command(look[0], look[1:]...).Output(); string(out) != "frozen 0\nfrozen 0\nfrozen 0\n" {
		s.t.Errorf("after the thaw, the cgroups are\n%s, want 0, 0 and 0: %v", out, err)
	}
}

// TestFreezeMachine freezes the whole machine. Only lockctl, its command, the node, and their
// ancestors may run.
func TestFreezeMachine(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("freezing needs root")
	}
	if !inside(t, unix.CLONE_NEWNS|unix.CLONE_NEWPID) {
		return
	}
	ownProc(t)
	must(t, unix.Mount("tmpfs", "/run", "tmpfs", 0, "mode=755"))
	f := start(t, farm.Options{Run: "/run", Args: []string{"--executors", "procs"}})
	s := &site{t: t, farm: f}
	parent, child := s.sleeper()
	// This test is the first process of its pid namespace, so it cannot be stopped. Start
	// lockctl from a shell, to give it an ancestor that could be stopped.
	code, out, errs := s.shell("n1").script("lockctl freeze --node n1 --machine -- sh -c '" +
		strings.ReplaceAll(show(parent, child, "$PPID", "$$", strconv.Itoa(f.Nodes[0].PID())), "'", `'"'"'`) + "'; exit $?").runApart()
	states := strings.Fields(out)
	if code != 0 || len(states) != 5 || states[0] != "T" || states[1] != "T" || slices.Contains(states[2:], "T") {
		t.Errorf("exit status %d, states %q; want 0, two times T, and no T after that: %s", code, states, errs)
	}
	for _, pid := range []string{parent, child} {
		if st := state(pid); st != "S" && st != "R" { // a process that has just been woken up may run
			t.Errorf("process %s is in state %s after the thaw, want S", pid, st)
		}
	}
}

func (s *site) refused() {
	at := func(words ...string) []string { return append([]string{"fsfreeze", "--node"}, words...) }
	for name, c := range map[string]struct {
		want  string
		words []string
	}{
		"tmpfs":         {"n1: .*not support", at("n1", s.dir+"/mem")},
		"not_mounted":   {"n1: .*not a mount point", at("n1", s.data+"/..")},
		"no_directory":  {"n1: .*no such file", at("n1", "/nowhere")},
		"root":          {"n1: .*must not be frozen", at("n1", "/")},
		"own_data":      {"n[123]: .*must not be frozen", at(all, s.disks.dir)},
		"protected":     {"n2: .*must not be frozen", at("n2", s.protected.dir)},
		"unknown_node":  {"n9", at("n1,n9", s.data)},
		"off":           {"a1: executors are off|executors are off on a1", at("a1", s.data)},
		"one_of_group":  {"n2: ", at(all, s.partial)},
		"one_is_off":    {"a1", at("n1,n2,n3,a1", s.data)},
		"all_and_one":   {"a1", []string{"fsfreeze", "--all-nodes", s.data}},
		"no_admin_tcp":  {"admin socket", append([]string{"--addr", s.node("n1").HTTP()}, at("n1", s.data)...)},
		"thaw_unknown":  {"no such order|no order", []string{"fsthaw", "4711"}},
		"thaw_over_tcp": {"admin socket", []string{"--addr", s.node("n1").HTTP(), "fsthaw", "--all"}},
	} {
		s.t.Run(name, func(t *testing.T) {
			on := *s
			on.t = t
			words := c.words
			if words[len(words)-1][0] == '/' {
				words = append(words, "--", "touch", s.dir+"/ran")
			}
			on.expect(1, "(?s)^lockctl: refused: .*("+c.want+")", "n3", words...)
			if _, err := os.Stat(s.dir + "/ran"); err == nil {
				t.Error("the command ran although the order was refused")
			}
		})
	}
	s.t.Run("not_root", func(t *testing.T) {
		on := *s
		on.t = t
		on.otherUsers()
	})
}

// otherUsers checks that the permissions of the admin socket keep other users out. If the
// permissions let these users in, the node still refuses them: the kernel tells it their user id.
func (s *site) otherUsers() {
	n := s.node("n1")
	ask := func() (int, string) {
		s.t.Helper()
		code, _, errs := s.shell("n1").as(nobody).program(lockctl, "fsfreeze", "--node", "n1", s.data, "--", "true").runApart()
		return code, errs
	}
	programs := filepath.Dir(lockctl)
	must(s.t, os.Chmod(programs, 0o755))
	must(s.t, os.Chmod(filepath.Dir(n.Admin()), 0o755))
	if code, errs := ask(); code != 1 || !strings.Contains(errs, "is for root and for the user that lockerd runs as") {
		s.t.Errorf("with the socket's own permissions: exit status %d, want 1 and the reason: %s", code, errs)
	}
	must(s.t, os.Chmod(n.Admin(), 0o666))
	defer func() { must(s.t, os.Chmod(n.Admin(), 0o600)) }()
	if code, errs := ask(); code != 1 || !strings.Contains(errs, "only administrators can do this") {
		s.t.Errorf("with changed permissions: exit status %d, want 1 and the reason: %s", code, errs)
	}
	code, out, errs := s.lockctl("n1", "--admin", n.Admin(), "orders").runApart()
	if code != 0 {
		s.t.Errorf("lockctl orders: exit status %d, want 0: %s%s", code, out, errs)
	}
}

// ownOutput tests freezes whose log is on the volume of n1.
func (s *site) ownOutput() {
	const refusal = "redirect it to another file system\n1\n"
	for words, want := range map[string]string{
		"--node n1,n2 $0 -- echo copied >$0/log 2>&1": refusal,
		"--node n1 $0/ 2>$0/log":                      refusal,
		"--all-nodes --dry-run $0 >$0/log 2>&1":       refusal,
		"--node n2 $0 -- echo copied >$0/log 2>&1":    "copied\n0\n",
	} {
		script := "lockctl fsfreeze --timeout 10 " + words + "; echo $? >>$0/log; cat $0/log; rm $0/log"
		_, out, errs := s.shell("n1").program(append(s.wrap("n1"), "sh", "-c", script, s.data)...).runApart()
		if !strings.HasSuffix(out, want) {
			s.t.Errorf("%s: got %q, want %q", words, out+errs, want)
		}
	}
}

// withoutCommand tests a freeze without a command, and one that reaches its timeout.
func (s *site) withoutCommand() {
	id := strings.TrimSpace(s.expect(0, `^\d+\n$`, "n1", "fsfreeze", "--node", all, s.data))
	for _, v := range s.volumes {
		if err := v.checkFrozen(); err != nil {
			s.t.Error(err)
		}
	}
	s.expect(0, `(?s)`+id+` +fsfreeze +frozen .*n1 +frozen.*n2 +frozen.*n3 +frozen`, "n3", "orders")
	s.expect(1, "already frozen|frozen already|has frozen", "n2", "fsfreeze", "--node", "n2", s.data)
	s.expect(0, "Thawed: order "+id+" on n1 n2 n3", "n2", "fsthaw", id)
	s.wantWritable("after fsthaw")
	s.expect(0, `(?s)`+id+` +fsfreeze +closed`, "n3", "orders", "--all")

	s.expect(76, "thawed too early: order [0-9]+: .*(time|deadline)", "n1", "fsfreeze", "--timeout", "1", "--node", all, s.data, "--", "sleep", "1000")
	s.wantWritable("after the deadline")
}

// underLock tests a freeze that takes a lock. The freeze ends when the lock is lost.
func (s *site) underLock() {
	locked := s.expect(0, `(?m)^batch +order-[0-9a-f]+@n1\.test `, "n1", "fsfreeze", "--lock", "batch", "--node", "n2", s.data, "--", "lockctl", "locks")
	if strings.Contains(locked, "Nothing is held") {
		s.t.Error("the lock is free during the freeze, want it held")
	}
	s.expect(0, "Nothing is held", "n1", "locks", "--lock", "batch")

	s.expect(76, "thawed too early: order [0-9]+: .*(lock|hold)", "n1", "fsfreeze", "--lock", "batch", "--node", all, s.data, "--",
		"sh", "-c", "lockctl break --now batch --by somebody && sleep 1000")
	s.wantWritable("after the lock was broken")

	id := strings.TrimSpace(s.expect(0, `^\d+\n$`, "n1", "fsfreeze", "--lock", "batch", "--node", "n2,n3", s.data))
	s.expect(0, `(?m)^batch +order-`, "n3", "locks", "--lock", "batch")
	s.expect(0, "Thawed: order "+id, "n3", "fsthaw", "--node", "n2")
	s.expect(0, "Nothing is held", "n1", "locks", "--lock", "batch")
}

// reports checks that an order shows up in the logs, in the hooks, and in the events.
func (s *site) reports() {
	must(s.t, os.RemoveAll(s.hooked()))
	watch := s.lockctl("n3", "watch")
	watch.Stderr = io.Discard
	watch.startPiped()
	defer watch.kill()
	// lockctl watch does not say when it has connected. So repeat an order until its events
	// show up.
	testwait.Within(s.t, 20*time.Second, "the watch", func() error {
		s.lockctl("n1", "freeze", "--node", "n1", "--pid", "999999999", "--", "true").run()
		if !strings.Contains(watch.output(), "(node n1: ") && !strings.Contains(watch.output(), "order-") {
			return errors.New(watch.output())
		}
		return nil
	})
	must(s.t, os.RemoveAll(s.hooked()))
	s.expect(0, "", "n1", "fsfreeze", "--node", all, s.data, "--", "true")
	want := slices.Concat(slices.Repeat([]string{"freeze fsfreeze " + s.data}, 3), slices.Repeat([]string{"thaw fsfreeze " + s.data}, 3))
	// lockctl ends when everything is thawed. The hooks run after that.
	testwait.Within(s.t, 20*time.Second, "the hooks", func() error {
		hooks, err := os.ReadFile(s.hooked())
		if err != nil {
			return err
		}
		lines := strings.Split(strings.TrimSpace(string(hooks)), "\n")
		slices.Sort(lines)
		if !slices.Equal(lines, want) {
			return fmt.Errorf("they were called with %q, want %q", lines, want)
		}
		return nil
	})
	testwait.Within(s.t, 20*time.Second, "events", func() error {
		for _, p := range []string{`order-opened .* fsfreeze on n1 n2 n3  by root@n1\.test\n`, `order-frozen .* fsfreeze on`, `order-ended .* fsfreeze on .*\(.*root@n1\.test.*\)`, `order-closed .* fsfreeze on`} {
			if !regexp.MustCompile(p).MatchString(watch.output()) {
				return fmt.Errorf("no event matches %q in:\n%s", p, watch.output())
			}
		}
		return nil
	})
	for _, n := range s.farm.Nodes[:3] {
		if !regexp.MustCompile(`order.*root@n1\.test`).MatchString(n.Log()) {
			s.t.Errorf("the log of %s does not name the user who gave the order", n.Name)
		}
	}
}
