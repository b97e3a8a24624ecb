package systest

import (
	"fmt"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/freezer/checkpoint"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/systest/farm"
)

// background runs a script, and writes its output to NAME.log and then its status to NAME.status. It ends with the test.
func (d *desk) background(name, script string) {
	d.t.Helper()
	r := d.shell().script(fmt.Sprintf("exec %s >>%s.log 2>&1", script, name)).startRedirected(name + ".log")
	var writer sync.WaitGroup
	writer.Go(func() {
		_ = os.WriteFile(d.path(name+".status"), fmt.Appendln(nil, exitCode(r.Wait())), 0o600) // the test misses the file
	})
	d.t.Cleanup(writer.Wait) // the end of the test's context has killed the script
}

func TestPreemptibleJobsGiveWay(t *testing.T) {
	d := newDesk(t)
	f := d.start(farm.Options{Servers: 1})
	awaitLatestFormat(t, f)
	d.use(f.Nodes[0])
	d.env = append(d.env, "LOCKERD_ADMIN="+f.Nodes[0].Admin())
	for _, job := range [][2]string{
		{"old", "--preemptible --min-run 0"}, {"new", "--preemptible --min-run 0"}, {"young", "--preemptible --min-run 1h"}, {"plain", ""},
	} {
		d.background(job[0], fmt.Sprintf("lockersh --lock gpu --slots 4 %s 'touch %s; until [ -e end ]; do sleep 0.1; done'", job[1], job[0]))
		d.eventually("^$", "test -e "+job[0]+" || echo no")
	}
	d.expect(0, `(?s)above 0, if that makes enough room.*may first work for another`, "lockctl why gpu")

	// Two holders would not suffice for three slots, and an equal priority displaces nobody.
	d.expect(75, "", "lockersh --lock gpu --slots 4 --take 3 --priority 5 --timeout 0.5 true")
	d.expect(75, "", "lockersh --lock gpu --slots 4 --timeout 0.5 true")
	d.expect(0, "^1\n$", "lockersh --lock gpu --slots 4 --priority 5 'echo $LOCKER_SLOTS'")
	d.eventually(`(?s)giving way, because \S+ has a higher priority.*82\n$`, "cat new.log new.status")
	d.eventually(`preempted by \S+`, "lockctl history gpu")
	d.expect(0, "^new.status\n$", "ls *.status")

	d.background("drain", "lockctl drain "+f.Nodes[0].Name+" --move --wait")
	d.eventually(`Stays until it ends: gpu, held by`, "cat drain.log")
	d.eventually(`(?s)has drained this host.*82\n82\n$`, "cat old.log old.status young.status")
	d.expect(0, "^new.status\nold.status\nyoung.status\n$", "ls *.status; touch end")
	d.eventually("^0\n0\n$", "cat plain.status drain.status")
}

func TestBreakReachesAJobThatGivesWay(t *testing.T) {
	d := newDesk(t)
	f := d.start(farm.Options{Servers: 1, Agents: 1})
	awaitLatestFormat(t, f)
	d.use(f.Nodes[0])
	o := noticeOptions("a", f.Nodes[1])
	o.PreemptAfter = time.Millisecond
	o.Hooks.GiveWay = func(why locker.Loss) { _ = os.WriteFile(d.path("asked"), []byte(why.Cause), 0o600) } // the test misses the file
	l := holdWith(t, o)
	d.background("urgent", "lockersh --lock a --priority 1 true")
	d.eventually(`(?s)^preempted.*it gives way to \S+, which has a higher priority.*holders give way`, "cat asked; lockctl why a")
	d.background("break", "lockctl break --by bob a")
	wantNotice(t, l, "broken by bob")
	wantErrorIs(t, l.Unlock(t.Context()), locker.ErrLost)
	d.eventually("^0\n0\n$", "cat urgent.status break.status")
}

func needCheckpoints(tb testing.TB) {
	_, err := checkpoint.Find(tb.Context())
	if err != nil || os.Geteuid() != 0 {
		tb.Skip("needs root and CRIU:", err)
	}
	// Inherited descriptors may belong to mounts that CRIU cannot find.
	err = unix.CloseRange(3, math.MaxUint32, unix.CLOSE_RANGE_CLOEXEC)
	if err != nil {
		tb.Fatal(err)
	}
}

func TestCheckpointedJobContinuesAfterGivingWay(t *testing.T) {
	needCheckpoints(t)
	d := newDesk(t)
	f := d.start(farm.Options{Servers: 1})
	awaitLatestFormat(t, f)
	d.use(f.Nodes[0])
	d.env = append(d.env, "LOCKERD_ADMIN="+f.Nodes[0].Admin(), "LOCKERD_CRIU="+os.Getenv("LOCKERD_CRIU"))
	d.expect(0, "^$", "mkdir -m 700 saved")
	lock, node := fmt.Sprint("yield", os.Getpid()), f.Nodes[0].Name
	d.background("job", "lockersh --lock "+lock+" --preemptible --min-run 0.5 --checkpoint saved --checkpoint-trust 'echo begun; until [ -e end ]; do sleep 0.1; done; exit 7'")
	d.eventually("begun", "cat job.log")
	d.background("later", "lockersh --lock "+lock+" 'test -e end'")
	d.eventually(`(?s)its command is ((/bin/)?sh|sleep)\b.*PLACE`, "lockctl why "+lock)

	// The job keeps its place before the later one, and still after a second time.
	for round := range 2 {
		d.expect(0, "^$", fmt.Sprintf(`lockersh --lock %s --priority 1 'until [ $(grep -c "waits for" job.log) = %d ] && lockctl why %[1]s | grep -q "^2 "; do sleep 0.1; done'`, lock, round+1))
		d.eventually(fmt.Sprintf("^%d\n", round+1), "grep -c 'continues from its checkpoint' job.log")
	}
	d.expect(0, "Staying: 0", "lockctl drain "+node+" --move --wait")
	d.eventually(`(?s)passed over.*passed over`, "lockctl why "+lock)
	d.eventually(`(?s)drained by \S+, saved.*preempted by \S+, saved`, "lockctl history "+lock)
	d.expect(0, ` saved `, "lockctl runs "+lock)
	d.expect(0, ` moved, waiting .* waits to continue .* 0 of 5 failed`, "lockctl jobs "+lock)
	d.expect(0, `(?s)its job waits to continue.*No recent run .*OK: `, fmt.Sprintf("lockctl why %s; lockctl runs --failed %[1]s; lockctl jobs --check %[1]s", lock))
	d.expect(0, "Resumed", "touch end; lockctl resume --node "+node)
	d.eventually("^7\n0\n1\n$", "cat job.status later.status; grep -c begun job.log")

	// A job that cannot be saved runs again, even if it answers TERM with the status 0.
	d.background("unsaved", "lockersh --lock "+lock+` --preemptible --min-run 0 --checkpoint saved --checkpoint-trust --checkpoint-wait 0.2 -- sh -c \
		'trap : 41; trap exit\ 0 TERM; echo begun; while :; do sleep 0.1; done'`)
	d.eventually("begun", "cat unsaved.log")
	d.expect(0, "^$", "lockersh --lock "+lock+" --priority 1 true")
	d.eventually(`(?s)without a checkpoint.*waits for the lock.*begun`, "cat unsaved.log")
}

func TestJobThatIsSavedOnRequestHasNotFailed(t *testing.T) {
	needCheckpoints(t)
	d := newDesk(t)
	f := d.start(farm.Options{Servers: 1})
	awaitLatestFormat(t, f)
	d.use(f.Nodes[0])
	d.env = append(d.env, "LOCKERD_ADMIN="+f.Nodes[0].Admin(), "LOCKERD_CRIU="+os.Getenv("LOCKERD_CRIU"))
	d.expect(0, "^$", "mkdir -m 700 saved")
	for _, c := range []struct{ signal, options string }{{"15", "--checkpoint saved --checkpoint-trust"}, {"41", "--checkpointable"}} {
		lock := fmt.Sprintf("saved%d-%s", os.Getpid(), c.signal)
		d.background(lock, fmt.Sprintf(`sh -c 'echo $$ >pid; exec lockersh --lock %s %s "echo begun; while :; do sleep 0.1; done" </dev/null'`, lock, c.options))
		d.eventually("begun", "cat "+lock+".log")
		d.expect(0, "^$", "kill -"+c.signal+" $(cat pid)")
		d.eventually("the last run", "lockctl why "+lock)
		d.expect(0, "the last run ended", "lockctl why "+lock)
	}

	// For any other job, the status of a saved one is a failure.
	d.expect(169, "^$", "lockersh --lock plain 'exit 169'")
	d.expect(0, "the last run failed", "lockctl why plain")
}

// BenchmarkUrgentStart compares two times for a job of 1 GB: from signal 41 to the end of its lockersh, which
// is a plain checkpoint, and from the start of an urgent lockersh to the start of its command.
func BenchmarkUrgentStart(b *testing.B) {
	needCheckpoints(b)
	f, err := farm.New(b.Context(), farm.Options{Binary: lockerd, Servers: 3})
	if err != nil {
		b.Fatal(err)
	}
	defer f.Close()
	command := func(args ...string) *exec.Cmd {
		c := exec.CommandContext(b.Context(), lockersh, append([]string{"--lock", "urgent-start"}, args...)...)
		c.Env = append(farm.Environ(), "IPCLOCKER_HOST="+f.Nodes[0].Client(), "LOCKERD_CRIU="+os.Getenv("LOCKERD_CRIU"))
		return c
	}
	err = farm.Await(b.Context(), "the latest format", func() error { return command("--preemptible", "true").Run() })
	if err != nil {
		b.Fatal(err)
	}
	ways := []func(job *exec.Cmd) (time.Time, error){
		func(job *exec.Cmd) (time.Time, error) {
			err := job.Process.Signal(unix.Signal(41))
			if status := exitCode(job.Wait()); status != 169 {
				err = fmt.Errorf("got the status %d, want 169", status)
			}
			return time.Now(), err
		},
		func(*exec.Cmd) (time.Time, error) {
			out, err := command("--priority", "1", "--", "date", "+%s%N").Output()
			nanos, _ := strconv.ParseInt(strings.TrimSpace(string(out)), 10, 64)
			return time.Unix(0, nanos), err
		},
	}
	var seconds [2][]float64
	for i := 0; b.Loop(); i++ {
		for _, way := range []int{i % 2, 1 - i%2} {
			seconds[way] = append(seconds[way], timeWithLargeJob(b, command, ways[way]).Seconds())
		}
	}
	median := func(way int) float64 { return slices.Sorted(slices.Values(seconds[way]))[len(seconds[way])/2] }
	b.Logf("checkpoints: %.2f s; urgent starts: %.2f s", seconds[0], seconds[1])
	b.ReportMetric(median(0), "s-checkpoint")
	b.ReportMetric(median(1), "s-urgent")
	b.ReportMetric(median(1)/median(0), "ratio")
}

// timeWithLargeJob starts a preemptible job of 1 GB, and measures until the time that act returns.
func timeWithLargeJob(b *testing.B, command func(...string) *exec.Cmd, act func(job *exec.Cmd) (time.Time, error)) time.Duration {
	check := func(err error) {
		if err != nil {
			b.Fatal(err)
		}
	}
	dir := b.TempDir()
	defer os.RemoveAll(dir)
	log, err := os.Create(filepath.Join(dir, "log"))
	check(err)
	defer log.Close()
	job := command("--preemptible", "--min-run", "0", "--checkpoint", dir, "--checkpoint-trust", "--",
		"python3", "-c", "import os, time; data = os.urandom(1 << 20) * 1024; print('ready', flush=True); time.sleep(3600)")
	job.Stdout, job.Stderr = log, log
	check(job.Start())
	defer func() {
		_ = job.Process.Kill()
		_ = job.Wait()
		check(command("true").Run())
	}()
	check(farm.Await(b.Context(), "the job", func() error { return exec.Command("grep", "-q", "ready", log.Name()).Run() }))
	began := time.Now()
	ended, err := act(job)
	check(err)
	if saved, _ := filepath.Glob(filepath.Join(dir, "*.ckpt")); len(saved) != 1 {
		b.Fatalf("got the checkpoints %v, want one", saved)
	}
	return ended.Sub(began)
}
