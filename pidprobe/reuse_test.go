package pidprobe

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

// A process that reuses the pid of an ended process does not count as the ended one. The test
// needs a pid namespace of its own, where it can choose pids.
func TestReusedPIDIsAnotherProcess(t *testing.T) {
	testenv.NeedRoot(t, "run this test as root: it needs a new pid namespace")
	cmd := exec.Command(os.Args[0])
	cmd.Env = append(os.Environ(), "PIDPROBE_TEST_MAIN=reuse")
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWPID | syscall.CLONE_NEWNS}
	x := startCmd(t, cmd)
	for _, want := range []string{
		"the first process: alive",
		"its pid, from the cache: alive",
		"the answer to a subscription, without the birth: 1",
		"the death notice: UNKN 100 na h",
		"the second process has the same pid: true",
		"a watch of the first process, without a pidfd: dead",
		"the second process: alive",
		"the first process: dead",
		"the answer for the first process's birth: EXIS 100 0 h",
		"the same from another server: EXIS 100 0 h",
		"the answer for the pid alone: EXIS 100 1 h BIRTH",
		"its pid, from the cache: alive",
		"a signal to the first process: the process has ended",
		"a watch of the first process: dead",
		"the second process: alive",
		"a check with the /proc of another namespace: unknown",
	} {
		if got := x.line(); got != want {
			t.Fatalf("got %q, want %q", got, want)
		}
	}
}

// reuse is the program that the test starts as init of the namespace.
func reuse() {
	if err := playReuse(); err != nil {
		fmt.Println(err)
	}
}

func playReuse() error {
	if err := syscall.Mount("", "/", "", syscall.MS_REC|syscall.MS_PRIVATE, ""); err != nil {
		return err
	}
	foreign := checkWithoutPidfd(Process{PID: 1, Start: 1})
	if err := syscall.Mount("proc", "/proc", "proc", 0, ""); err != nil {
		return err
	}
	ownProc = func() bool { return true } // the cached answer was for the old /proc
	startSpareThreads()
	first, err := startPID100()
	if err != nil {
		return err
	}
	one, err := Lookup(100)
	if err != nil {
		return err
	}
	cache := newPidChecker()
	fromCache := func() Verdict { return cache.check(100) }
	fmt.Println("the first process:", Check(one))
	fmt.Println("its pid, from the cache:", fromCache())
	polledDead := make(chan Process, 1)
	polls, err := NewWatcher(func(p Process) { polledDead <- p }, nil)
	if err != nil {
		return err
	}
	polls.budget = 0
	if err := polls.Watch(Process{PID: 100}); err != nil {
		return err
	}
	server, err := serveInNamespace()
	if err != nil {
		return err
	}
	exists, err := server("PIDR 100 h 10")
	if err != nil {
		return err
	}
	fmt.Println("the answer to a subscription, without the birth:", strings.TrimSuffix(strings.TrimPrefix(exists, "EXIS 100 "), " h "+one.birth()))
	_ = first.Process.Kill()
	_ = first.Wait()
	push, err := server("")
	if err != nil {
		return err
	}
	fmt.Println("the death notice:", push)
	time.Sleep(50 * time.Millisecond) // start times are in hundredths of a second, and must differ
	if _, err := startPID100(); err != nil {
		return err
	}
	two, err := Lookup(100)
	if err != nil {
		return err
	}
	fmt.Println("the second process has the same pid:", two.PID == one.PID && two.Start > one.Start)
	if <-polledDead == (Process{PID: 100}) {
		fmt.Println("a watch of the first process, without a pidfd: dead")
	}
	fmt.Println("the second process:", Check(two))
	fmt.Println("the first process:", Check(one))
	said, err := server("PIDR 100 h 10 " + one.birth())
	if err != nil {
		return err
	}
	fmt.Println("the answer for the first process's birth:", said)
	if server, err = serveInNamespace(); err != nil {
		return err
	}
	if said, err = server("PIDR 100 h 10 " + one.birth()); err != nil {
		return err
	}
	fmt.Println("the same from another server:", said)
	if said, err = server("PIDR 100 h 10"); err != nil {
		return err
	}
	fmt.Println("the answer for the pid alone:", strings.Replace(said, two.birth(), "BIRTH", 1))
	fmt.Println("its pid, from the cache:", fromCache())
	err = Signal(one, syscall.SIGKILL)
	for e := err; e != nil; e = errors.Unwrap(e) {
		err = e
	}
	fmt.Println("a signal to the first process:", err)
	dead := make(chan Process, 1)
	w, err := NewWatcher(func(p Process) { dead <- p }, nil)
	if err != nil {
		return err
	}
	if err := w.Watch(one); err != nil {
		return err
	}
	if <-dead == one {
		fmt.Println("a watch of the first process: dead")
	}
	fmt.Println("the second process:", Check(two))
	fmt.Println("a check with the /proc of another namespace:", foreign)
	return nil
}

// serveInNamespace starts a server. The returned function sends a question, unless it is empty,
// and returns the next datagram from the server.
func serveInNamespace() (func(question string) (string, error), error) {
	conn, err := Listen(context.Background(), "127.0.0.1", 0)
	if err != nil {
		return nil, err
	}
	s, err := NewServer(conn, ServerConfig{})
	if err != nil {
		return nil, err
	}
	go func() { _ = s.Serve(context.Background()) }()
	c, err := net.Dial("udp", s.Addr().String())
	if err != nil {
		return nil, err
	}
	return func(question string) (string, error) {
		if question != "" {
			if _, err := c.Write([]byte(question)); err != nil {
				return "", err
			}
		}
		var b [maxDatagram]byte
		_ = c.SetReadDeadline(time.Now().Add(5 * time.Second))
		n, err := c.Read(b[:])
		return string(b[:n]), err
	}, nil
}

// startSpareThreads leaves idle threads for Go's runtime. Threads and processes share their
// numbers, so a thread that started during startPID100 could take the number 100 and keep it.
func startSpareThreads() {
	const spare = 16
	var started, done sync.WaitGroup
	started.Add(spare)
	for range spare {
		done.Go(func() {
			runtime.LockOSThread()
			defer runtime.UnlockOSThread()
			started.Done()
			started.Wait()
		})
	}
	done.Wait()
}

// startPID100 starts a process with the pid 100.
func startPID100() (*exec.Cmd, error) {
	for range 20 {
		cmd := exec.Command("sleep", "1000")
		if err := os.WriteFile("/proc/sys/kernel/ns_last_pid", []byte("99"), 0o644); err != nil {
			return nil, err
		}
		if err := cmd.Start(); err != nil {
			return nil, err
		}
		if cmd.Process.Pid == 100 {
			return cmd, nil
		}
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	}
	return nil, errors.New("no process got the pid 100 in 20 tries")
}
