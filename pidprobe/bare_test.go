package pidprobe

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/host/continued"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

const innerPIDVariable = "PIDPROBE_TEST_INNER_PID"

// beContinuedJob is the first process of a pid namespace. Its child has the given pid, and ends with the input.
func beContinuedJob(t *testing.T, pid int, announce bool) {
	if announce {
		err := continued.Announce()
		if err != nil {
			t.Fatal(err)
		}
	}
	// The sleep lets our own threads start, which would otherwise take the number.
	step := exec.Command("sh", "-c", `sleep 0.1; echo $(($0 - 1)) >/proc/sys/kernel/ns_last_pid; sh -c 'echo $$; read never'; exec sleep 600`, strconv.Itoa(pid))
	step.Stdin, step.Stdout = os.Stdin, os.Stdout
	_ = step.Run()
}

func TestBarePidLivesWhileAContinuedJobHasIt(t *testing.T) {
	var pid int
	var announce bool
	if n, _ := fmt.Sscan(os.Getenv(innerPIDVariable), &pid, &announce); n == 2 {
		beContinuedJob(t, pid, announce)
		return
	}
	testenv.NeedRoot(t, "it makes pid namespaces")
	start := func(cmd *exec.Cmd) (end func()) {
		err := cmd.Start()
		if err != nil {
			t.Fatal(err)
		}
		end = func() { _, _ = cmd.Process.Kill(), cmd.Wait() }
		t.Cleanup(end)
		return end
	}
	onHost := exec.Command("sleep", "600")
	endOnHost := start(onHost)
	pid = onHost.Process.Pid
	startNamesake := func(announce bool) (end func() error) {
		cmd := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
		cmd.Env = append(os.Environ(), fmt.Sprint(innerPIDVariable, "=", pid, " ", announce), "TMPDIR="+t.TempDir())
		cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWPID}
		in, _ := cmd.StdinPipe()
		out, _ := cmd.StdoutPipe()
		start(cmd)
		line, err := bufio.NewReader(out).ReadString('\n')
		if line != fmt.Sprintln(pid) {
			t.Fatalf("got %q, %v; want the pid %d", line, err, pid)
		}
		return in.Close
	}
	startNamesake(false) // a container does not count
	ends := []func() error{func() error { endOnHost(); return nil }, startNamesake(true), startNamesake(true)}

	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	bare, err := Identify(Process{PID: int32(pid), Bare: true})
	if err != nil {
		t.Fatal(err)
	}
	died := make(chan error, len(ends))
	for i, end := range ends {
		go func() { died <- Await(ctx, bare) }()
		select {
		case err := <-died:
			t.Fatalf("a watch has ended after %d of 3 processes: %v", i, err)
		case <-time.After(100 * time.Millisecond):
		}
		if v := Check(bare); v != Alive {
			t.Fatalf("after %d of 3 processes, the pid is %v", i, v)
		}
		_ = end()
		if v := Check(Process{PID: bare.PID, Start: bare.Start}); v != Dead {
			t.Fatalf("the host's own process is %v", v)
		}
	}
	err = errors.Join(<-died, <-died, <-died)
	if v := Check(bare); err != nil || v != Dead {
		t.Errorf("after all processes, the pid is %v, and the watches give %v", v, err)
	}
}
