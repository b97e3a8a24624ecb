package main

import (
	"os"
	"os/exec"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster"
	"github.com/lockerd/lockerd/freezer"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

// A dry run goes through the same steps as a freeze, but the process runs on.
func TestDryRunOrderStopsNothing(t *testing.T) {
	testenv.NeedRoot(t, "only root can create an executor")
	dir, err := os.MkdirTemp("/dev/shm", "dryrun")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	t.Setenv("FREEZER_RUN", dir+"/freezer")
	fx, err := freezer.NewExecutor(freezer.ExecutorConfig{Procs: true})
	if err != nil {
		t.Fatal(err)
	}
	x := executors{freezer: fx, closing: make(chan struct{})}
	sleeper := exec.Command("sleep", "1000")
	if err := sleeper.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = sleeper.Process.Kill(), sleeper.Wait() })
	pid := strconv.Itoa(sleeper.Process.Pid)
	task := cluster.Task{
		Order: 1, Action: freezer.ActionFreeze + freezer.ActionDryRun,
		Spec: []byte(`{"targets":[{"kind":"processes","pids":[` + pid + `]}]}`), Timeout: time.Minute, By: "root@here",
	}
	p, err := x.Prepare(t.Context(), task)
	if err != nil {
		t.Fatal(err)
	}
	text, err := p.Freeze(t.Context())
	if want := "1 process: " + pid + " ("; err != nil || !strings.HasPrefix(text, want) {
		t.Errorf("Freeze returned %q, %v; want %q at the beginning", text, err, want)
	}
	p.Renew()
	status, err := os.ReadFile("/proc/" + pid + "/status")
	if err != nil || strings.Contains(string(status), "stopped") {
		t.Errorf("got %v and this status, want a process that is not stopped:\n%s", err, status)
	}
	if p.Cause() != "" {
		t.Errorf("before the thaw, the cause of the thaw is %q, want none", p.Cause())
	}
	for range 2 {
		if err := p.Thaw(); err != nil {
			t.Error(err)
		}
	}
	<-p.Done()
	if p.Cause() != freezer.CauseAsked || p.Err() != nil {
		t.Errorf("after the thaw: cause %q, error %v; want %q and no error", p.Cause(), p.Err(), freezer.CauseAsked)
	}
	task.Spec = []byte(`{"targets":[{"kind":"processes","pids":[1]}]}`)
	if p, err := x.Prepare(t.Context(), task); err == nil {
		t.Errorf("a dry run for process 1 was prepared, want an error: %+v", p)
	}
	if err := x.Close(); err != nil {
		t.Error(err)
	}
}
