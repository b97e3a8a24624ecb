package freezer

import (
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testwait"
)

// orderKillCount returns how often TestOrderKills kills processes, for each kind of target.
func orderKillCount(t *testing.T) int {
	t.Helper()
	text := os.Getenv("FREEZER_TEST_ORDERKILLS")
	if text == "" {
		return 6
	}
	n, err := strconv.Atoi(text)
	if err != nil {
		t.Fatalf("FREEZER_TEST_ORDERKILLS=%s: %v", text, err)
	}
	return n
}

// If the executor, its guard or both are killed at any moment of an order, nothing stays
// frozen. After both were killed, a new executor thaws.
func TestOrderKills(t *testing.T) {
	needIsolation(t)
	processes := func(t *testing.T) (action, spec string, frozen func() bool) {
		v := startTreeOfFour(t)
		return ActionFreeze, treeSpec(v.pid()), func() bool { return countStopped(t) > 0 }
	}
	cgroup := func(t *testing.T) (action, spec string, frozen func() bool) {
		startTreeOfFour(t)
		testwait.Until(t, "all processes", func() bool { return len(runningPIDs(t)) == 4 })
		dir := newCgroup(t, runningPIDs(t)...)
		return ActionFreeze, `{"targets":[{"kind":"cgroup","path":"` + dir + `"}]}`, func() bool { return cgroupFrozen(t, dir) }
	}
	fileSystem := func(fstype string) func(t *testing.T) (string, string, func() bool) {
		return func(t *testing.T) (action, spec string, frozen func() bool) {
			point := newFS(t, fstype)
			return ActionFSFreeze, fsSpec(point), func() bool { return frozenFS(t, point) }
		}
	}
	delays := thawDelays{}
	for _, c := range []struct {
		name string
		make func(t *testing.T) (action, spec string, frozen func() bool)
	}{
		{"processes", processes},
		{"cgroup", cgroup},
		{"ext4", fileSystem("ext4")},
		{"xfs", fileSystem("xfs")},
		{"btrfs", fileSystem("btrfs")},
	} {
		t.Run(c.name, func(t *testing.T) {
			needIsolation(t)
			k := orderKiller{T: t, delays: delays, freezeTime: 100 * time.Millisecond, bystanders: map[int]bool{}}
			k.action, k.spec, k.frozen = c.make(t)
			for _, pid := range allPIDs(t) {
				k.bystanders[pid] = true
			}
			for i := range orderKillCount(t) {
				k.round(orderKillCauses[i%3], []func(){k.killExecutor, k.killGuard, k.killBoth}[i%3], i/3%2 == 1)
			}
			if k.frozenKills == 0 {
				t.Error("nothing was frozen at any of the kills, so they prove nothing")
			}
			t.Logf("killed %d times, %d of them while the target was frozen", orderKillCount(t), k.frozenKills)
		})
	}
	delays.check(t, orderKillCauses...)
}

var orderKillCauses = []string{"an executor killed", "a guard killed", "both killed"}

type orderKiller struct {
	*testing.T
	delays       thawDelays // how long thaws took after kills, by cause
	action, spec string
	frozen       func() bool
	bystanders   map[int]bool // processes that exist throughout the test
	executor     *roleProcess
	freezeTime   time.Duration // how long an order needs to freeze
	frozenKills  int           // kills while the target was frozen
}

// round carries out an order, and kills processes. If afterFreeze is set, it kills when the
// target is frozen, and otherwise at a random moment.
func (k *orderKiller) round(cause string, kill func(), afterFreeze bool) {
	k.executor = startRole(k, "executor "+k.action+" "+k.spec)
	began := time.Now()
	if afterFreeze {
		if line := k.executor.line(k); line != "frozen" {
			k.Fatalf("the executor printed %q, want frozen", line)
		}
		k.freezeTime = time.Since(began)
	} else {
		time.Sleep(time.Duration(rand.Int64N(int64(k.freezeTime)))) // a random moment
	}
	all, err := List("")
	if err != nil {
		k.Fatal(err)
	}
	k.frozenKills += len(all)
	if len(all) == 0 {
		cause += " before the freeze"
	}
	killed, stalled := time.Now(), measureStalls()
	kill()
	k.delays.measureFrom(k, cause, "the end of the guard and of its journal", killed, stalled, k.over)
	if k.frozen() {
		k.Fatal("the target is still frozen")
	}
	awaitNoLeftovers(k) // the executor may still be removing files
	k.executor.kill()
	// The executor may have just started a guard that does not have its name yet.
	testwait.Until(k, "the end of all that was started", func() bool {
		return !slices.ContainsFunc(allPIDs(k), func(pid int) bool { return !k.bystanders[pid] && stateOf(pid) != "Z" })
	})
	awaitNoLeftovers(k)
}

// over reports whether the guard and its journal are gone. Until then, a target that is not
// frozen proves nothing: a freeze that the guard has begun can take effect after its death.
func (k *orderKiller) over() bool {
	return len(guardPIDs(k)) == 0 && len(must(journals("/run/freezer"))) == 0
}

func (k *orderKiller) killExecutor() { k.executor.kill() }

// killGuard kills the guards, so that the executor has to thaw. If there is no guard yet, it
// kills the executor instead. Otherwise the executor would start a guard and freeze the target.
func (k *orderKiller) killGuard() {
	pids := guardPIDs(k)
	for _, pid := range pids {
		_ = syscall.Kill(pid, syscall.SIGKILL)
	}
	if len(pids) == 0 {
		k.executor.kill()
	}
}

// killBoth kills the executor and the guards, and starts a new executor.
func (k *orderKiller) killBoth() {
	pids := guardPIDs(k)
	for _, pid := range pids { // so that no guard can thaw between the two kills
		_ = syscall.Kill(pid, syscall.SIGSTOP)
	}
	k.executor.kill()
	for _, pid := range pids {
		_ = syscall.Kill(pid, syscall.SIGKILL)
	}
	x, err := NewExecutor(ExecutorConfig{Procs: true, FS: true})
	if err == nil {
		testwait.Until(k, "the thaw", k.over)
		err = x.Close()
	}
	if err != nil {
		k.Fatal("start a new executor:", err)
	}
}
