package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/product"
	"github.com/lockerd/lockerd/internal/settings/getopt"
	"github.com/lockerd/lockerd/internal/test/loadgen"
	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/systest/farm"
)

// bin is a directory with the programs dflock, lockbench, lockerd and lockersh.
var bin string

func TestMain(m *testing.M) {
	os.Exit(testenv.WithPrograms([]string{"dflock", "lockbench", "lockerd", "lockersh"}, func(dir string) int {
		bin = dir
		return testenv.Isolated(m).Run()
	}))
}

func TestBadArgumentsAreExplained(t *testing.T) {
	for _, c := range []struct{ args, want string }{
		{"", "no measurement was given; see lockbench --help"},
		{"fly", `unknown command "fly"`},
		{"pairs stray", `unknown command "stray"`},
		{"pairs --clients 0", "--clients 0: the value must be from 1 to 200000"},
		{"pairs --clients x", "is not a valid number"},
		{"pairs --for 0s", "--for 0s"},
		{"pairs --for 1000h", "--for 1000h"},
		{"pairs --proto 3", "--proto 3: the value must be 1 or 2"},
		{"pairs --servers 8", "--servers 8: the value must be from 1 to 7"},
		{"pairs --pipeline 1000", "--pipeline 1000"},
		{"pairs --pipeline 2 --reconnect", "--pipeline exclude each other"},
		{"pairs --servers 3 --connect a:1", "none of the others can be"},
		{"pairs --keys --connect a:1", "none of the others can be"},
		{"handoff --waiters -1", "--waiters -1"},
		{"handoff --proto 0", "--proto 0"},
		{"failover --runs 0", "--runs 0: the value must be from 1"},
		{"failover --servers 2", "--servers 2: the value must be from 3"},
		{"failover --connect a:1", "unknown flag: --connect"},
		{"deaths --runs 0", "--runs 0: the value must be from 1"},
		{"deaths --servers 8", "--servers 8: the value must be from 1 to 7"},
		{"deaths --connect a:1", "unknown flag: --connect"},
		{"elections --busy -1", "--busy -1"},
		{"farm --hosts 0", "--hosts 0"},
		{"farm --failover 1s", "--failover 1s"},
		{"farm --pinned 101", "--pinned 101"},
		{"farm --waiters -1", "--waiters -1"},
		{"command --idle -1s", "--idle -1s"},
		{"memory --holds 0", "--holds 0"},
		{"command --runs 0", "--runs 0"},
	} {
		var out, errs bytes.Buffer
		code := run(t.Context(), strings.Fields(c.args), &out, &errs)
		if code != exitUsage || !strings.Contains(errs.String(), c.want) {
			t.Errorf("%q: exit %d, %q; want %d, %q", c.args, code, errs.String(), exitUsage, c.want)
		}
		if strings.Count(errs.String(), "\n") != 1 || out.Len() != 0 {
			t.Errorf("%q: got %q on stderr and %q on stdout, want one line on stderr", c.args, errs.String(), out.String())
		}
	}
}

// lockbench starts only a few servers, but it can measure a cluster with many nodes.
func TestConnectAcceptsManyAddresses(t *testing.T) {
	m := pairs{target: target{servers: 1, connect: make([]string, 2*maxServers), time: time.Second, proto: 1}, clients: 1, pipeline: 1}
	if err := m.validate(); err != nil {
		t.Error(err)
	}
}

func TestFailedMeasurementsAreExplained(t *testing.T) {
	broken := filepath.Join(t.TempDir(), "lockerd")
	if err := os.WriteFile(broken, []byte("#!/bin/sh\necho no disk >&2\nexit 3\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct{ args, want string }{
		{"pairs --lockerd /nonexistent", "/nonexistent is not an executable file: give the path of lockerd with --lockerd"},
		{"pairs --connect 127.0.0.1:1", "connection refused"},
		{"handoff --connect 127.0.0.1:1", "connection refused"},
		{"pairs --lockerd " + broken, "n1 has ended: no disk"},
		{"failover --lockerd " + broken, "has ended: no disk"},
		{"deaths --lockerd " + broken, "has ended: no disk"},
	} {
		var out, errs bytes.Buffer
		if code := run(t.Context(), strings.Fields(c.args), &out, &errs); code != exitFailed || !strings.Contains(errs.String(), c.want) {
			t.Errorf("%q: exit %d, %q; want %d, %q", c.args, code, errs.String(), exitFailed, c.want)
		}
	}
}

func TestHelpAndVersion(t *testing.T) {
	var out, errs bytes.Buffer
	if code := run(t.Context(), []string{"--version"}, &out, &errs); code != 0 || out.String() != "Version: "+product.Version+"\n" {
		t.Errorf("--version: exit %d, %q", code, out.String())
	}
	for _, c := range []string{"", "pairs", "handoff", "failover", "deaths", "elections", "command", "farm", "memory"} {
		out.Reset()
		if code := run(t.Context(), append(strings.Fields(c), "--help"), &out, &errs); code != 0 || !strings.Contains(out.String(), "Usage:") {
			t.Errorf("%s --help: exit %d, %q", c, code, out.String())
		}
	}
}

func TestFullDiskIsAnErrorOfTheOutput(t *testing.T) {
	full, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer full.Close()
	// Use a measurement with a fixed number of runs. On a busy machine, a measurement with a fixed
	// duration might have no result.
	measurement := fmt.Sprintf("command --runs 1 --idle 0 --lockerd %s/lockerd --lockersh %[1]s/lockersh", bin)
	for _, args := range []string{"--version", "pairs --help", measurement} {
		var errs bytes.Buffer
		code := run(t.Context(), strings.Fields(args), full, &errs)
		if want := "lockbench: cannot write the output: "; code != getopt.ExitOutput || !strings.HasPrefix(errs.String(), want) {
			t.Errorf("%s: exit %d, %q; want %d, %q", args, code, errs.String(), getopt.ExitOutput, want)
		}
	}
}

// TestEachMeasurementRuns makes each measurement once, for a short time and with real servers.
// It checks some fields of the JSON output.
func TestEachMeasurementRuns(t *testing.T) {
	testenv.Slow(t)
	for _, c := range []struct {
		args string
		want []string // fields that must be above zero
	}{
		{"pairs --clients 4 --for 100ms", []string{"pairs_per_second", "pair.p50_ms"}},
		{"pairs --clients 4 --for 100ms --proto 2 --servers 3", []string{"pairs_per_second", "pair.worst_ms"}},
		{"pairs --clients 4 --for 100ms --reconnect", []string{"pairs_per_second"}},
		{"pairs --clients 2 --for 100ms --pipeline 8", []string{"pairs_per_second"}},
		{"handoff --waiters 20 --for 100ms", []string{"handoffs_per_second", "queued_per_second", "handoff.p99_ms"}},
		{"failover --runs 1 --clients 2 --no-goals", []string{"attached.p50_ms", "walking.worst_ms", "first.p50_ms"}},
		{"deaths --runs 6 --no-goals", []string{"death.p50_ms", "death.p99_ms", "watchers"}},
		{"deaths --runs 2 --servers 1 --no-goals", []string{"death.worst_ms"}},
		{"pairs --keys --clients 2 --for 100ms --reconnect", []string{"pairs_per_second"}},
		{"handoff --keys --waiters 5 --for 100ms", []string{"handoffs_per_second"}},
		{"failover --keys --runs 1 --clients 2 --no-goals", []string{"attached.p50_ms", "walking.worst_ms"}},
		{"deaths --keys --runs 2 --no-goals", []string{"death.worst_ms"}},
		{"elections --for 300ms --no-goals", []string{"pairs", "worst_pair_ms"}},
		{"farm --hosts 3 --jobs 30 --waiters 60 --pinned 50 --failover 2s --job-time 5s --for 0.1s --no-goals", []string{
			"start.grant.count", "start.leader_cores", "start.agents_cores", "steady.peak_resident_bytes", "burst.grant.p50_ms", "election.entries_per_second",
			"queues.waiting", "snapshot.peak_resident_bytes", "restart.entries_per_second", "election.waiting",
		}},
		{"memory --holds 500", []string{"peak_resident_bytes", "processor_seconds"}},
		{"command --runs 2 --idle 0.1s", []string{"lockersh.p50_ms", "lockersh.processor_ms", "lockersh.idle.threads", "lockersh.idle.private_bytes", "dflock.processor_ms", "dflock_descriptor.processor_ms", "dflock_descriptor.idle.threads"}},
	} {
		t.Run(c.args, func(t *testing.T) {
			code, out, errs := lockbench(t, append(strings.Fields(c.args), "--json")...)
			if longer := strings.ReplaceAll(c.args, "00ms", "0s"); code == exitFailed && longer != c.args {
				// On a busy machine, it can happen that no client gets the lock in so short a
				// time.
				t.Logf("trying again for a longer time: %s", errs)
				code, out, errs = lockbench(t, append(strings.Fields(longer), "--json")...)
			}
			if code != 0 {
				t.Fatalf("exit %d, want 0: %s", code, errs)
			}
			wantAboveZero(t, out, c.want...)
		})
	}
}

// The measurement ends after 1 ms, long before all 100 waiters have had the lock. lockbench must
// still leave the lock free.
func TestHandoffLeavesTheLockFree(t *testing.T) {
	testenv.Slow(t)
	f, err := farm.New(t.Context(), farm.Options{Servers: 1, Binary: filepath.Join(bin, "lockerd")})
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	server := loadgen.Port{Addr: f.Nodes[0].Client()}
	for proto := 1; proto <= 2; proto++ {
		if code, _, errs := lockbench(t, "handoff", "--connect", server.Addr, "--waiters", "100", "--for", "1ms", "--proto", fmt.Sprint(proto)); code != 0 {
			t.Fatalf("proto %d: exit %d, want 0: %s", proto, code, errs)
		}
		next := loadgen.NewOwner("next", "bench")
		next.Take.Block = false
		d := loadgen.DialerFor(0, 1, server)
		if err := errors.Join(d.Once(t.Context(), &next.Take), d.Once(t.Context(), &next.Release)); err != nil {
			t.Fatalf("proto %d: got %v, want a free lock", proto, err)
		}
	}
}

func TestFailoverWithLeaderCutOff(t *testing.T) {
	testenv.NeedRoot(t, "network namespaces need root")
	code, out, errs := lockbench(t, "failover", "--cut", "--runs", "1", "--clients", "2", "--no-goals", "--json")
	if code != 0 {
		t.Fatalf("exit %d, want 0: %s", code, errs)
	}
	wantAboveZero(t, out, "attached.worst_ms", "walking.worst_ms")
}

func TestInterruptLeavesNoServersOrFiles(t *testing.T) {
	testenv.Slow(t)
	t.Run("pairs", func(t *testing.T) { interrupt(t, syscall.SIGTERM, "pairs", "--keys", "--servers", "3", "--for", "60s") })
	t.Run("failover --cut", func(t *testing.T) {
		testenv.NeedRoot(t, "network namespaces need root")
		interrupt(t, syscall.SIGINT, "failover", "--cut")
	})
}

// interrupt starts lockbench, sends it a signal when the third server has started, and checks
// that nothing is left.
func interrupt(t *testing.T, by syscall.Signal, args ...string) {
	t.Helper()
	tmp := t.TempDir()
	c := exec.Command(filepath.Join(bin, "lockbench"), args...)
	c.Env = append(os.Environ(), "TMPDIR="+tmp)
	var errs bytes.Buffer
	c.Stderr = &errs
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() { _ = c.Process.Kill() }()
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	for len(ls(t, tmp, "*/n3/*")) == 0 {
		select {
		case <-time.After(5 * time.Millisecond):
		case <-ctx.Done():
			t.Fatalf("the third server has no data after 20 s: %s", errs.String())
		}
	}
	if err := c.Process.Signal(by); err != nil {
		t.Fatal(err)
	}
	_ = c.Wait()
	if code, want := c.ProcessState.ExitCode(), 128+int(by); code != want || errs.String() != "lockbench: interrupted\n" {
		t.Errorf("exit %d, %q; want %d, \"lockbench: interrupted\"", code, errs.String(), want)
	}
	if left := ls(t, tmp, "*"); len(left) > 0 {
		t.Errorf("these files are left: %q", left)
	}
	// The command line of a server contains the path of its data directory.
	for _, f := range ls(t, "/proc", "[0-9]*/cmdline") {
		if b, err := os.ReadFile(f); err == nil && bytes.Contains(b, []byte(tmp)) {
			t.Errorf("this server still runs: %q", b)
		}
	}
}

func ls(t *testing.T, dir, pattern string) []string {
	t.Helper()
	list, err := filepath.Glob(filepath.Join(dir, pattern))
	if err != nil {
		t.Fatal(err)
	}
	return list
}

func lockbench(t *testing.T, args ...string) (code int, out, errs string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	c := exec.CommandContext(ctx, filepath.Join(bin, "lockbench"), args...)
	var o, e bytes.Buffer
	c.Stdout, c.Stderr = &o, &e
	if err := c.Run(); err != nil && c.ProcessState == nil {
		t.Fatal(err)
	}
	return c.ProcessState.ExitCode(), o.String(), e.String()
}

// wantAboveZero checks that fields of a JSON text are above zero. "a.b" means the field b of
// the object a.
func wantAboveZero(t *testing.T, text string, fields ...string) {
	t.Helper()
	var doc map[string]any
	if err := json.Unmarshal([]byte(text), &doc); err != nil {
		t.Fatalf("%v in %q", err, text)
	}
	for _, f := range fields {
		var v any = doc
		for key := range strings.SplitSeq(f, ".") {
			m, _ := v.(map[string]any)
			v = m[key]
		}
		if n, ok := v.(float64); !ok || n <= 0 {
			t.Errorf("%s is %v, want a number above 0, in %s", f, v, text)
		}
	}
}
