package executor

import (
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"syscall"
	"testing"

	"github.com/lockerd/lockerd/freezer/checkpoint"
)

const leaderlessVariable = "EXECUTOR_TEST_LEADERLESS"

func init() { runtime.LockOSThread() } // runLeaderless needs TestMain on the first thread

// runLeaderless ends its first thread. Another thread lives on until stdin is closed.
func runLeaderless() {
	go func() {
		_, _ = os.Stdin.Read(make([]byte, 1))
		os.Exit(0)
	}()
	_, _, _ = syscall.RawSyscall(syscall.SYS_EXIT, 0, 0, 0)
}

// TestProcessLivesWithoutItsFirstThread kills a process that runs on although its first thread
// has ended. It looks like a zombie, because /proc/PID/stat has the state of the first thread.
func TestProcessLivesWithoutItsFirstThread(t *testing.T) {
	cmd := exec.Command(os.Args[0])
	cmd.Env = append(os.Environ(), leaderlessVariable+"=1")
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if _, err := cmd.StdinPipe(); err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() { _ = cmd.Process.Kill(); _ = cmd.Wait() }()
	session := cmd.Process.Pid
	await(t, "the end of the first thread", func() bool { return stateOf(session) == 'Z' })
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
