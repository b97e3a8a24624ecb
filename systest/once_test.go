package systest

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/systest/farm"
)

// firingsEnv sets the number of firings in each case of TestScheduleRunsOncePerFiring.
const firingsEnv = "SYSTEST_FIRINGS"

// TestScheduleRunsOncePerFiring imitates cron on five hosts whose clocks differ by up to a second.
// A firing starts lockersh --once on all hosts. During every tenth firing, the leader is killed.
// Between two firings, a schedule must wait until the window of --once has passed. To save time,
// the test runs several schedules in parallel, each with its own lock.
func TestScheduleRunsOncePerFiring(t *testing.T) {
	t.Parallel()
	const window = 10 * time.Second // a busy machine may take some seconds to start lockersh
	for name, job := range map[string]time.Duration{"short": 0, "long": window + 2*time.Second} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			if !inside(t, syscall.CLONE_NEWNET) {
				return
			}
			f := start(t, farm.Options{Servers: 3, Agents: 2, Hosts: true})
			u := newUser(t, f)
			firings := number(firingsEnv, 10)
			var (
				schedules, calls sync.WaitGroup
				next, kills      atomic.Int32
				killing          sync.Mutex
			)
			fire := func(lock string, i int32) {
				if i%10 == 0 {
					killing.Lock()
					defer killing.Unlock()
				}
				for _, n := range f.Nodes {
					calls.Go(func() {
						time.Sleep(rand.N(time.Second))
						u.start(n, fmt.Sprintf("exec lockersh --lock %s --once %v --quiet --connect-delay 0.1 --connect-tries 1000 'date +%%T.%%N >>run%d; sleep %v'", lock, window, i, job.Seconds())).want(0, "")
					})
				}
				if i%10 == 0 {
					time.Sleep(rand.N(time.Second))
					n := leader(t, f)
					n.Kill()
					kills.Add(1)
					must(t, n.Start())
					ready(t, f)
				}
			}
			runs := func(i int32) (began []string) {
				b, _ := os.ReadFile(filepath.Join(u.home, fmt.Sprint("run", i))) // no file means no run
				return strings.Fields(string(b))
			}
			const most = 40
			for s := range min(firings/2, most) {
				schedules.Go(func() {
					// If all schedules began at once, two cores could not start every lockersh within
					// the window.
					time.Sleep(time.Duration(s) * window / most)
					for i := next.Add(1); int(i) <= firings; i = next.Add(1) {
						fire(fmt.Sprint("schedule", s), i)
						for limit := time.Now().Add(time.Minute); len(runs(i)) == 0 && time.Now().Before(limit); {
							time.Sleep(50 * time.Millisecond)
						}
						if int(next.Load()) < firings {
							time.Sleep(window)
						}
					}
				})
			}
			schedules.Wait()
			calls.Wait()
			total := 0
			for i := int32(1); int(i) <= firings; i++ {
				began := runs(i)
				if total += len(began); len(began) != 1 {
					t.Errorf("firing %d: got runs at %v, want one run", i, began)
				}
			}
			t.Logf("%d firings, %d leaders killed, %d runs", firings, kills.Load(), total)
		})
	}
}

// A new leader continues the lock table's clock from the time of the last log entry. So that clock
// misses the time between this entry and the election. The missed time must still count for the
// window of --once.
func TestIdleTimeBeforeAnElectionCountsForASchedule(t *testing.T) {
	t.Parallel()
	f := start(t, farm.Options{Servers: 3})
	u := newUser(t, f)
	const command = "lockersh --lock nightly --once 4s --quiet --connect-delay 0.1 --connect-tries 1000 echo ran"
	u.start(f.Nodes[0], command).want(0, "ran\n")
	time.Sleep(4 * time.Second)
	leader(t, f).Kill()
	u.start(f.Nodes[0], command).want(0, "ran\n")
}

// A command that cannot be executed is not a run, whichever node lockersh asks. The node of another
// host gives no anchor. Then lockersh must undo the grant before its own host's node sees the
// command's process end. That would be a race, so the test repeats each case.
func TestFailedStartIsNotARun(t *testing.T) {
	t.Parallel()
	if !inside(t, syscall.CLONE_NEWNET) {
		return
	}
	f := start(t, farm.Options{Servers: 2, Agents: 1, Hosts: true, Wrap: func(name string) []string {
		if name != "a1" {
			return nil
		}
		// Hide our processes from the agent, as on a real other host.
		return []string{"unshare", "--pid", "--mount-proc", "--kill-child"}
	}})
	u := newUser(t, f)
	here := leader(t, f)
	u.start(here, "echo '#!/none' >broken; chmod +x broken").want(0, "")
	for _, asked := range []*farm.Node{here, f.Nodes[2]} {
		for i, option := range slices.Repeat([]string{"", "--exec", "--wait-all", "--lease 60"}, 5) {
			command := fmt.Sprintf("lockersh --dhost %s --lock %s-%d --once 1h %s -- ", asked.Client(), asked.Name, i, option)
			u.start(here, command+"./broken").want(127, ".*\n")
			u.start(here, command+"echo ran").want(0, "ran\n")
		}
	}
}
