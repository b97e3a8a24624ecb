package executor

import (
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"syscall"
	"testing"

	"github.com/lockerd/lockerd/freezer/checkpoint"
	"github.com/lockerd/lockerd/internal/host/procfs"
)

const leaderlessVariable = "EXECUTOR_TEST_LEADERLESS"

func init() { runtime.LockOSThread() } // runLeaderless needs TestMain on the first thread

// runLeaderless ends its first thread. Another thread lives on until stdin is closed.
func runLeaderless() {
	go func() {
		_, _ = os.Stdin.Read(make([]byte, 1))
		os.Exit(0)
	}()
	_, _, _ = syscall.Syscall(syscall.SYS_EXIT, 0, 0, 0) // after RawSyscall, the dead thread would keep its processor
}

// startLeaderless starts a process in a new session, and returns its pid once its first thread has
// ended. The process looks like a zombie, because /proc/PID/stat shows the first thread's state.
func startLeaderless(t *testing.T) int {
	t.Helper()
	cmd := exec.Command(os.Args[0])
	cmd.Env = append(os.Environ(), leaderlessVariable+"=1")
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if _, err := cmd.StdinPipe(); err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
	patiently.Until(t, "the end of the first thread", func() bool { return stateOf(cmd.Process.Pid) == 'Z' })
	_, err := procfs.Of(cmd.Process.Pid).Threads()
	if procfs.Gone(err) && stateOf(cmd.Process.Pid) == 'Z' {
		t.Skip("this kernel or sandbox hides the threads of such a process")
	}
	return cmd.Process.Pid
}

// A restarted job may end its first thread (pthread_exit(3)) before the next executor starts.
func TestRecoverReportsAJobWithoutItsFirstThread(t *testing.T) {
	pid := startLeaderless(t)
	locks := &fakeLocks{runs: make(chan uint64, 1), holds: []Hold{
		{Fence: 7, Locks: []string{lockName}, PID: pid, Here: true, Resumed: true},
	}}
	x := New("", nil)
	defer x.Close()
	x.Recover(t.Context(), locks)
	if len(locks.runs) != 1 {
		t.Fatal("Recover did not report that the job runs")
	}
	if err := syscall.Kill(pid, syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	patiently.Until(t, "the job to count as stopped", func() bool {
		exists, running := jobState(pid, 0)
		return exists && !running
	})
}

func TestProcessLivesWithoutItsFirstThread(t *testing.T) {
	session := startLeaderless(t)
	left, err := leftInSession(session, &checkpoint.Manifest{})
	if err != nil || len(left) != 1 || left[0] != session {
		t.Fatalf("got the processes %v in session %d, %v; want the process that leads it", left, session, err)
	}
	if err := killInSession(t.Context(), session, left); err != nil || lives(session) {
		t.Errorf("after the kill: lives %v, %v", lives(session), err)
	}
}

// The pid of an ended process can later be the id of a thread of another process.
func TestThreadWithTheNumberOfAnEndedProcessIsSkipped(t *testing.T) {
	tasks, err := os.ReadDir("/proc/self/task")
	if err != nil {
		t.Fatal(err)
	}
	thread := 0
	for _, e := range tasks {
		if n, err := strconv.Atoi(e.Name()); err == nil && n != os.Getpid() {
			thread = n
		}
	}
	if thread == 0 {
		t.Fatal("this process has only one thread")
	}
	m := &checkpoint.Manifest{Processes: []checkpoint.Process{{PID: thread, Start: 1}}}
	if err := killJob(t.Context(), m); err != nil {
		t.Errorf("got error %v, want none, because the job has ended", err)
	}
}
