package main

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/bench/internal/holders"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

func TestBadOptionsOfCounterAndDeathAreRefused(t *testing.T) {
	for args, want := range map[string]string{
		"--counter --processes 1":        "--processes 1: it can be 2 to",
		"--counter --ttl 1s":             "--ttl 1s",
		"--counter --ttl 2s,3s":          "only one --ttl",
		"--counter --ttl 10s --pause 5s": "longer than a lease",
		"--counter --death":              "either",
		"--death --commands":             "exclude",
		"--death --runs 0":               "--runs 0",
		"--death --ttl 2500ms":           "whole seconds",
		"--json":                         "needs --counter or --death",
	} {
		_, err := parse(strings.Fields(args))
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got the error %v, want %q in it", args, err, want)
		}
	}
	err := holders.RunCommand([]string{"stamp"})
	if err == nil || !strings.Contains(err.Error(), "that versus starts") {
		t.Errorf("a command without its arguments: got the error %v", err)
	}
}

// patience is the time limit of the real tests, which take seconds on an idle machine.
const patience = 8 * time.Minute

// TestStoppedAndKilledHolders runs the real lockerd and lockersh. It leaves etcd out.
func TestStoppedAndKilledHolders(t *testing.T) {
	testenv.Slow(t)
	// This module lacks the libraries of lockerd, so testenv.Programs cannot build it here.
	bin := t.TempDir()
	build := exec.Command("go", "build", "-C", "..", "-trimpath", "-o", bin, "./cmd/lockerd", "./cmd/lockersh")
	build.Env = append(os.Environ(), "CGO_ENABLED=0")
	output, err := build.CombinedOutput()
	if err != nil {
		t.Fatalf("%v\n%s", err, output)
	}
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	o := options{servers: 3, alone: true, lockerd: filepath.Join(bin, "lockerd")}
	err = o.withHolderSetup(ctx, testenv.Program(t, "./versus-job"), func(ctx context.Context, s holders.Setup) error {
		t.Run("counter with and without a lock", func(t *testing.T) { testCounter(ctx, t, s) })
		t.Run("next command starts soon after a death", func(t *testing.T) { testDeath(ctx, t, s) })
		return nil
	})
	if err != nil {
		t.Error(err)
	}
}

// testCounter: lockersh loses no update when a holder is stopped. Without a lock many updates are
// lost, so the test is able to see losses.
func testCounter(ctx context.Context, t *testing.T, s holders.Setup) {
	c := holders.Counter{Processes: 4, Times: 4, Pauses: 1, TTL: 2 * time.Second, Pause: 2500 * time.Millisecond}
	r, err := c.Run(ctx, s)
	if err != nil {
		t.Fatal(err)
	}
	if err := r.Print(t.Output()); err != nil {
		t.Error(err)
	}
	if v, why := r.Verdict(); v != holders.Pass {
		t.Errorf("verdict %v: %s", v, why)
	}
	control, product := r.Columns[0], r.Columns[1]
	if product.Paused.Seconds < c.Pause.Seconds() {
		t.Errorf("the run took %.1f s, want at least the pause of %v", product.Paused.Seconds, c.Pause)
	}
	// The stopped process overwrites what all others wrote meanwhile. That is most of the
	// updates.
	if control.Paused.Lost == 0 {
		t.Errorf("without a lock and with a pause no update was lost, want some: %+v", control.Paused)
	}
	if last := r.Columns[len(r.Columns)-1]; last.Missing != "left out" {
		t.Errorf("the column of etcd is %+v, want it left out", last)
	}
}

func testDeath(ctx context.Context, t *testing.T, s holders.Setup) {
	r, err := holders.Death{Runs: 2, TTLs: []time.Duration{2 * time.Second}}.Run(ctx, s)
	if err != nil {
		t.Fatal(err)
	}
	if v, why := r.Verdict(); v != holders.Pass {
		t.Errorf("verdict %v: %s", v, why)
	}
	for i, row := range r.Systems[0].Rows {
		if row.Runs != 2 || row.P50 <= 0 || row.Max > 2000 {
			t.Errorf("row %d: got %+v, want 2 runs and the next command within 2 s", i, row)
		}
	}
}
