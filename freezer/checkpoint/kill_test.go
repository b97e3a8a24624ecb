package checkpoint

import (
	"context"
	"errors"
	"flag"
	"math/rand/v2"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"golang.org/x/sys/unix"
)

var kills = flag.Int("kills", 10, "number of kills in TestKilledAtAnyMoment")

// killStats counts the kills of one kind of process.
type killStats struct {
	span   time.Duration // longest time from the process's start to its kill; adapted after each round
	mid    int           // killed before the file existed
	after  int           // killed after the file existed
	missed int           // the process had ended before the kill
}

// The test kills a process that takes part in a checkpoint, at a random moment. Then either
// there is no file, or the file is complete and can be restarted. No private directory is left.
// The job may end only if the file is complete and the order has a signal, or if CRIU was killed.
func TestKilledAtAnyMoment(t *testing.T) {
	t.Parallel()
	needCRIU(t)
	seed := uint64(time.Now().UnixNano())
	t.Logf("seed %d", seed)
	random := rand.New(rand.NewPCG(seed, 0))
	victims := []string{"requester", "criu", "shell"}
	stats := map[string]*killStats{}
	for _, v := range victims {
		stats[v] = &killStats{span: 150 * time.Millisecond}
	}
	outcomes := map[string]int{}
	var j *job
	for i := range *kills {
		if j == nil {
			j = startRole(t, "count")
		}
		signal := []syscall.Signal{0, syscall.SIGKILL, syscall.SIGTERM}[random.IntN(3)]
		victim := victims[i%len(victims)]
		s := stats[victim]
		outcome, again := killOnce(t, j, signal, victim, s, time.Duration(random.Int64N(int64(s.span))))
		outcomes["killed "+victim+", checkpoint with signal "+strconv.Itoa(int(signal))+": "+outcome]++
		if t.Failed() {
			t.Fatalf("round %d: failed after the kill of the %s, in a checkpoint with signal %d: %s", i, victim, signal, outcome)
		}
		if !again {
			j = nil
		}
	}
	if j != nil {
		j.kill()
	}
	for outcome, n := range outcomes {
		t.Logf("%4d times: %s", n, outcome)
	}
	for v, s := range stats {
		t.Logf("%s: killed %d times before the file existed, and %d times after; ended before the kill %d times", v, s.mid, s.after, s.missed)
		if *kills >= 30 && s.mid == 0 {
			t.Errorf("%s: got no kill before the file existed, want at least 1", v)
		}
	}
}

// findVictim finds the process to kill: the requester itself, or one of its descendants. The
// "shell" runs criuScript. It leads a session, and CRIU is its child. findVictim
// returns a pidfd, or -1 if the process does not exist yet.
func findVictim(requester int, victim string) int {
	for _, pid := range tree(requester) {
		st, err := readProcess(pid)
		if err != nil || st.parent == 1 {
			continue
		}
		is := pid == requester
		switch victim {
		case "shell":
			is = pid != requester && st.session == pid
		case "criu":
			is = pid != requester && st.session != pid && (procfs.Of(pid).Name() == "criu" || strings.HasPrefix(procfs.Of(pid).Name(), "ld-linux"))
		}
		if !is {
			continue
		}
		if fd, err := unix.PidfdOpen(pid, 0); err == nil {
			return fd
		}
	}
	return -1
}

// killOnce makes a checkpoint, and kills one of the processes that take part, after the given
// time. It reports whether the job can be used for another round.
func killOnce(t *testing.T, j *job, signal syscall.Signal, victim string, s *killStats, after time.Duration) (outcome string, again bool) {
	t.Helper()
	file := j.path("killed.ckpt")
	_ = os.Remove(file)
	cmd := exec.Command("/proc/self/exe", strconv.Itoa(j.pid()), file, strconv.Itoa(int(signal)))
	cmd.Env = append(os.Environ(), roleVariable+"=requester", "GORACE=atexit_sleep_ms=0")
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	self, err := unix.PidfdOpen(cmd.Process.Pid, 0)
	if err != nil {
		t.Fatal(err)
	}
	ended := func(fd int) bool {
		n, _ := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0)
		return n > 0
	}
	fd := -1
	for fd < 0 && !ended(self) {
		fd = findVictim(cmd.Process.Pid, victim)
	}
	time.Sleep(after) // kill at a random moment
	_, err = os.Stat(file)
	there := err == nil
	switch {
	case fd < 0 || ended(fd) || unix.PidfdSendSignal(fd, syscall.SIGKILL, nil, 0) != nil:
		s.missed++
		s.span = max(s.span*3/4, 10*time.Millisecond)
	case there:
		s.after++
	default:
		s.mid++
		s.span = s.span * 9 / 8
	}
	for _, fd := range []int{fd, self} {
		if fd >= 0 {
			_ = unix.Close(fd)
		}
	}
	_ = cmd.Wait()
	// The requester's descendants may still be running. They remove the directory at their end.
	testwait.Until(t, "an empty directory", func() bool {
		left, _ := os.ReadDir(j.dir)
		for _, e := range left {
			if strings.HasPrefix(e.Name(), strings.TrimSuffix(privateDirPattern, "*")) {
				Sweep(j.dir) // if the shell was killed, only this removes the directory
				return false
			}
		}
		return true
	})
	outcome = "no file"
	if f, err := os.Open(file); err == nil {
		_, err := Inspect(f, true)
		_ = f.Close()
		if err != nil {
			t.Errorf("the file exists, but is not complete: %v", err)
		}
		outcome = "a complete file"
	}
	// The job must have ended, or count further. It must not stay stopped.
	n := j.number()
	over := false
	testwait.Until(t, "the job to end or to count further", func() bool {
		st, err := readProcess(j.pid())
		over = err != nil || st.state == 'Z'
		return over || j.number() > n+1
	}, func() string {
		text, _ := os.ReadFile("/proc/" + strconv.Itoa(j.pid()) + "/status")
		return string(text)
	})
	// If CRIU itself was killed, the job may die: only CRIU can restore the job's registers.
	if over && (outcome == "no file" || signal == 0) && victim != "criu" {
		_ = j.cmd.Wait()
		t.Errorf("the job has ended (%v), with %s; want it to run on", j.cmd.ProcessState, outcome)
	}
	if outcome != "no file" && !t.Failed() {
		j.kill()
		at := j.number()
		var r *Job
		testwait.Until(t, "the job's pids to be free", func() (is bool) {
			var err error
			r, err = Restart(context.Background(), Plan{File: file, CRIU: needCRIU(t)})
			var e *Error
			if err != nil && !(errors.As(err, &e) && e.Class == Temp) { // temporary: another process has a pid of the job
				t.Fatalf("restart from %s: %v", outcome, err)
			}
			return err == nil
		})
		j.await(t, "the restarted job to count", func() bool { return j.number() != at })
		_ = r.Signal(syscall.SIGKILL)
		_, _ = r.Wait()
		again = false
	} else {
		again = !over
	}
	if over {
		return outcome + ", and the job has ended", again
	}
	return outcome + ", and the job runs on", again
}
