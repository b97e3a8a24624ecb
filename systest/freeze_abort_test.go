package systest

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/systest/farm"
)

// freezeCommands are the two running lockctl commands: one freezes file systems on all nodes,
// and the other freezes processes. With cgroups, the processes are on all nodes, too.
type freezeCommands struct {
	site   *site
	by     *farm.Node // the node on which they run
	victim *farm.Node // the node that a fault may hit; both commands freeze something there
	cmds   []*freezeCommand
	began  time.Time // when everything was frozen
}

// freezeCommand is one lockctl that freezes something.
type freezeCommand struct {
	*shellRun
	flag string // path of a file that exists when everything of this command is frozen
}

// freeze starts one more lockctl, with the given arguments.
func (f *freezeCommands) freeze(words ...string) {
	s := f.site
	c := &freezeCommand{flag: filepath.Join(s.dir, fmt.Sprint("frozen", len(f.cmds)))}
	_ = os.Remove(c.flag)
	c.shellRun = s.lockctl(f.by.Name, append(words, "--", "sh", "-c", "echo >"+c.flag+"; exec sleep 1000")...)
	c.Stdout = io.Discard
	c.startPiped().reap()
	f.cmds = append(f.cmds, c)
}

// lockctls returns the pids of the commands.
func (f *freezeCommands) lockctls() (pids []int) {
	for _, c := range f.cmds {
		pids = append(pids, c.Process.Pid)
	}
	return pids
}

func (f *freezeCommands) kill() error {
	var errs []error
	for _, c := range f.cmds {
		if err := c.Process.Kill(); !errors.Is(err, os.ErrProcessDone) {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// over says whether one of the commands has ended.
func (f *freezeCommands) over() bool {
	return slices.ContainsFunc(f.cmds, (*freezeCommand).isReaped)
}

// frozen says whether every command reports that its targets are frozen.
func (f *freezeCommands) frozen() bool {
	for _, c := range f.cmds {
		if _, err := os.Stat(c.flag); err != nil {
			return false
		}
	}
	return !f.over()
}

// frozenTarget is a process, or a cgroup with a process, that one of the commands freezes.
type frozenTarget struct {
	on       *farm.Node
	isFrozen func() bool
}

// attempt does one freeze, and aborts it with the fault that e describes. If early is true,
// attempt causes the fault without waiting for the freeze to be complete.
func (s *site) attempt(e ending, rng *rand.Rand, early bool) outcome {
	must(s.t, s.farm.AwaitReady(limited(s.t, 30*time.Second)))
	lead, err := s.farm.AwaitLeader(limited(s.t, 30*time.Second))
	must(s.t, err)
	nodes := s.farm.Nodes[:3]
	f := &freezeCommands{site: s, by: nodes[rng.IntN(3)], victim: nodes[rng.IntN(3)]}
	timeout := longFreeze
	if e.name == "deadline" {
		timeout = shortFreeze
	}
	seconds := fmt.Sprint(timeout.Seconds())
	processes, words, end := s.startTargets(f.victim, rng)
	defer end()
	f.freeze("fsfreeze", "--timeout", seconds, "--node", all, s.data)
	f.freeze(append([]string{"freeze", "--timeout", seconds}, words...)...)
	if early {
		time.Sleep(time.Duration(rng.IntN(150)) * time.Millisecond)
	} else {
		testwait.Within(s.t, 40*time.Second, "the freeze", func() error {
			if !f.frozen() && !f.over() {
				return errors.New("the freeze is not complete")
			}
			return nil
		})
		f.began = time.Now()
	}
	watch := s.watch(f, e, processes)
	if !early && e.name != "deadline" {
		time.Sleep(time.Duration(rng.IntN(500)) * time.Millisecond)
	}
	o := outcome{frozen: f.frozen() && watch.stillFrozen(), hit: "nobody", lead: lead.Name}
	at, ended := time.Now(), time.Now
	switch {
	case e.name == "deadline":
		at = f.began.Add(shortFreeze)
	case e.kills != nil:
		ended = s.watchEnds(e.kills(f))
	}
	struck, heal, err := e.do(s, f)
	if e.kills != nil {
		killed := at
		at = ended()
		o.dying = at.Sub(killed)
	}
	watch.setFault(struck, at)
	if err != nil && !errors.Is(err, os.ErrProcessDone) {
		s.t.Fatalf("%s: %v", e.name, err)
	}
	if struck != nil {
		o.hit = struck.Name
	}
	o.thaws = watch.end(o.frozen)
	o.at, o.stall, o.slow = at, watch.stall, watch.slow
	heal()
	s.awaitLockctl(e, f)
	return o
}

// watchEnds watches for the end of processes. The returned function waits until all have ended,
// and returns that time. The kernel has closed their descriptors by then, even if the processes
// are reaped later.
func (s *site) watchEnds(pids []int) func() time.Time {
	var fds []int
	for _, pid := range pids {
		fd, err := unix.PidfdOpen(pid, 0)
		if errors.Is(err, unix.ESRCH) {
			continue // it has ended, and has been reaped
		}
		must(s.t, err)
		fds = append(fds, fd)
	}
	done := make(chan time.Time, 1)
	go func() {
		for _, fd := range fds {
			for {
				n, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, int(time.Minute/time.Millisecond))
				if n > 0 || !errors.Is(err, unix.EINTR) {
					break
				}
			}
			_ = unix.Close(fd)
		}
		done <- time.Now()
	}()
	return func() time.Time { return <-done }
}

// logTime is the time format of the nodes' logs. The times are in UTC.
const logTime = "2006-01-02T15:04:05.000"

// logsFrom returns all lines that the nodes have logged since the given time.
func (s *site) logsFrom(since time.Time) string {
	var text strings.Builder
	for _, n := range s.farm.Nodes {
		for line := range strings.Lines(n.Log()) {
			if line >= since.UTC().Format(logTime) {
				text.WriteString(n.Name + " " + line)
			}
		}
	}
	return text.String()
}

// awaitLockctl waits until each lockctl has ended. Unless the fault has killed it, each must say
// why the freeze has ended early or has failed.
func (s *site) awaitLockctl(e ending, f *freezeCommands) {
	for _, c := range f.cmds {
		select {
		case <-c.done():
			if text := c.output(); e.name != "lockctl killed" && !regexp.MustCompile(`thawed too early|refused|no answer`).MatchString(text) {
				s.t.Errorf("%s: lockctl says %q, want the reason for the early end", e.name, text)
			}
		case <-time.After(60 * time.Second):
			s.t.Errorf("%s: lockctl has not ended after 60 s: %s", e.name, strings.TrimSpace(c.output()))
			c.kill()
		}
	}
}

// startTargets starts processes to freeze: one in the cgroup of each node, or a tree on one
// node. It also returns the arguments for lockctl freeze that select these processes.
func (s *site) startTargets(on *farm.Node, rng *rand.Rand) (list []frozenTarget, words []string, end func()) {
	if !s.cgroups || rng.IntN(2) == 0 {
		c := exec.Command("sh", "-c", "sleep 1000 & wait")
		c.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Pdeathsig: syscall.SIGKILL}
		must(s.t, c.Start())
		pid := fmt.Sprint(c.Process.Pid)
		return []frozenTarget{{on, func() bool { return state(pid) == "T" }}}, []string{"--node", on.Name, "--tree", pid}, func() {
			_ = syscall.Kill(-c.Process.Pid, syscall.SIGKILL)
			_ = c.Wait()
		}
	}
	var started []*exec.Cmd
	for _, n := range s.farm.Nodes[:3] {
		c := exec.Command("sleep", "1000")
		c.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
		must(s.t, c.Start())
		started = append(started, c)
		must(s.t, os.WriteFile(s.cgroup(n.Name)+"/cgroup.procs", []byte(fmt.Sprint(c.Process.Pid)), 0o600))
		events := s.cgroup(n.Name) + "/cgroup.events"
		list = append(list, frozenTarget{n, func() bool {
			b, err := os.ReadFile(events)
			return err != nil || strings.Contains(string(b), "frozen 1")
		}})
	}
	return list, []string{"--node", all, "--cgroup", s.dir + "/cg"}, func() {
		for _, c := range started {
			_ = c.Process.Kill()
			_ = c.Wait()
		}
	}
}

// watcher checks everything that is frozen, before and after the fault.
type watcher struct {
	s         *site
	faulted   chan struct{} // closed at the fault
	at        time.Time     // time of the fault
	struck    *farm.Node
	processes []frozenTarget
	looking   sync.WaitGroup
	stop      chan struct{} // ends the measurement of stalls
	counting  sync.WaitGroup

	mu    sync.Mutex
	first map[int]time.Time // end of the first write to each volume, by volume number
	waits []delayed
	// slow is the longest write to the volume that is never frozen. Unlike stall, slow is not
	// added to the time limits for a thaw, because the freeze itself may have slowed the write.
	slow  time.Duration
	stall time.Duration // longest stall of this process after the fault
}

// delayed records one write to a volume, or one check that found a process frozen.
type delayed struct {
	what    string
	on      *farm.Node
	from    time.Time
	to      time.Time
	certain bool // if all was frozen at the fault, blame the freeze even for a short delay
}

func (s *site) watch(f *freezeCommands, e ending, processes []frozenTarget) *watcher {
	w := &watcher{s: s, faulted: make(chan struct{}), stop: make(chan struct{}), processes: processes, first: map[int]time.Time{}}
	until := func() time.Time { return w.at.Add(e.others + election + watchOn) }
	if byHand() == 0 {
		until = func() time.Time { return w.at.Add(2 * watchOn) }
	}
	for i, v := range s.volumes {
		w.volume(v, until, func(n int, began time.Time) {
			if n == 0 {
				w.first[i] = time.Now()
			}
			w.waits = append(w.waits, delayed{"file system", s.farm.Nodes[i], began, time.Now(), n == 0})
		})
	}
	w.volume(s.protected, until, func(_ int, began time.Time) { w.slow = max(w.slow, time.Since(began)) })
	for _, p := range processes {
		w.looking.Go(func() {
			for began := time.Now(); ; time.Sleep(10 * time.Millisecond) {
				frozen := p.isFrozen()
				w.mu.Lock()
				if frozen {
					w.waits = append(w.waits, delayed{"process", p.on, began, time.Now(), true})
				}
				w.mu.Unlock()
				select {
				case <-w.faulted:
				default:
					continue
				}
				switch {
				case frozen && time.Since(w.at) > 2*longFreeze:
					s.t.Errorf("%s: a process on %s is still frozen long after the fault", e.name, p.on.Name)
					return
				case !frozen && time.Now().After(until()):
					return
				}
			}
		})
	}
	w.counting.Go(func() {
		const tick = 10 * time.Millisecond
		for last := time.Now(); ; {
			select {
			case <-w.stop:
				return
			case <-time.After(tick):
			}
			now := time.Now()
			select {
			case <-w.faulted:
				w.mu.Lock()
				w.stall = max(w.stall, now.Sub(last)-tick)
				w.mu.Unlock()
			default:
			}
			last = now
		}
	})
	return w
}

// volume writes to a file system again and again. It begins before the fault. If everything is
// frozen, the first write waits for the thaw. If a freeze comes only after the fault, it
// delays a later write.
func (w *watcher) volume(v *volume, until func() time.Time, note func(n int, began time.Time)) {
	w.looking.Go(func() {
		for n := 0; ; n++ {
			began := time.Now()
			_, err := v.written(2 * longFreeze)
			w.mu.Lock()
			note(n, began)
			w.mu.Unlock()
			if err != nil {
				w.s.t.Error(err)
				return
			}
			<-w.faulted
			if time.Now().After(until()) {
				return
			}
			time.Sleep(20 * time.Millisecond)
		}
	})
}

// stillFrozen says whether everything has stayed frozen so far.
func (w *watcher) stillFrozen() bool {
	for _, p := range w.processes {
		if !p.isFrozen() {
			return false
		}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.first) == 0
}

func (w *watcher) setFault(struck *farm.Node, at time.Time) {
	w.at, w.struck = at, struck
	close(w.faulted)
}

// end waits until everything has thawed. For each target, the result says how long after the
// fault it thawed.
func (w *watcher) end(frozen bool) (list []thaw) {
	w.looking.Wait()
	close(w.stop)
	w.counting.Wait()
	type place struct {
		what string
		on   *farm.Node
	}
	last := map[place]time.Duration{}
	for _, x := range w.waits {
		// A write may have begun before everything was known to be frozen. It counts as delayed
		// by a freeze if it took much longer than writes to the volume that is never frozen.
		waited := x.what == "process" || x.certain && frozen || x.to.Sub(x.from) > frozenAfter+w.slow
		if after := x.to.Sub(w.at); waited && (after > 0 || frozen) {
			at := place{x.what, x.on}
			last[at] = max(last[at], after)
		}
	}
	for at, after := range last {
		list = append(list, thaw{at.what, at.on == w.struck, after})
	}
	return list
}
