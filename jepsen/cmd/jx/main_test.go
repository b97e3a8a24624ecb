package main

import (
	"bytes"
	"context"
	"log"
	"os"
	"strings"
	"testing"

	"github.com/rogpeppe/go-internal/testscript"

	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/jepsen/internal/run"
)

// If the environment variable crashVar is set, this program exits with 2, as after a panic.
const crashVar = "JX_TEST_CRASH"

func TestMain(m *testing.M) {
	if os.Getenv(crashVar) != "" {
		os.Exit(2)
	}
	if len(os.Args) == 3 && os.Args[1] == freezeAndDieArg {
		if err := freezeAndDie(os.Args[2]); err != nil {
			log.Fatal(err)
		}
		os.Exit(0)
	}
	shutdownTime = testwait.Usual.Limit
	testscript.Main(m, map[string]func(){"jx": main})
}

// TestScripts runs testdata/*.txtar.
func TestScripts(t *testing.T) { testscript.Run(t, testscript.Params{Dir: "testdata"}) }

func TestCommandLines(t *testing.T) {
	for _, c := range []struct {
		args string
		code int
		says string // part of the output
	}{
		{"", exitUsage, "Usage: jx COMMAND"},
		{"--help", exitPass, "Exit status:"},
		{"run --help", exitPass, "--workload"},
		{"dance", exitUsage, `no command "dance"`},
		{"run --workload dance", exitUsage, `no workload "dance"`},
		{"run --nemesis dance", exitUsage, `no fault "dance"`},
		{"run --nodes 1 --nemesis partition", exitUsage, "needs at least 2 nodes"},
		{"run --time 1ms", exitUsage, "too short"},
		{"run --nodes", exitUsage, "--nodes"},
		{"run extra", exitUsage, "1 arguments"},
		{"selftest dance", exitUsage, `no mutant "dance"`},
		{"all --skip -1", exitUsage, "--skip -1"},
		{"check", exitUsage, "0 arguments"},
		{"check /nowhere", exitHarness, "/nowhere"},
		{"replay /nowhere", exitHarness, "/nowhere"},
		{"list", exitPass, "powerall"},
	} {
		var out, errs bytes.Buffer
		code := dispatch(context.Background(), strings.Fields(c.args), &out, &errs)
		if all := out.String() + errs.String(); code != c.code || !strings.Contains(all, c.says) {
			t.Errorf("jx %s: status %d, want %d; the output is %q, want %q in it", c.args, code, c.code, all, c.says)
		}
	}
}

func TestCrashedRunIsNotAPass(t *testing.T) {
	testenv.NeedRoot(t, "a sandbox needs root")
	dir := t.TempDir()
	copyRun(t, "../../testdata/regressions/last-come", dir) // the run has stored its results before it crashes
	if err := run.SaveResults(dir, nil, run.Summary{Runs: 1}); err != nil {
		t.Fatal(err)
	}
	t.Setenv(crashVar, "1")
	var out bytes.Buffer
	m := manyRuns{out: &out}
	m.run(run.Config{Store: dir}, false)
	if m.worst != exitHarness || m.err == nil || !strings.Contains(m.err.Error(), "status 2") {
		t.Errorf("got status %d and error %v, want %d and the process's status 2", m.worst, m.err, exitHarness)
	}
}

// TestCheckExitStatusIsTheVerdict: the command "jx check" judges a stored history again, and
// its exit status shows the verdict.
func TestCheckExitStatusIsTheVerdict(t *testing.T) {
	dir := t.TempDir()
	copyRun(t, "../../testdata/regressions/last-come", dir)
	var out, errs bytes.Buffer
	code := dispatch(context.Background(), []string{"check", dir}, &out, &errs)
	if code != exitFail || !strings.Contains(out.String(), "first come, first served") {
		t.Errorf("status %d, want 1 and the failed check's name: %s%s", code, out.String(), errs.String())
	}
}

func copyRun(t *testing.T, from, to string) {
	t.Helper()
	if err := os.CopyFS(to, os.DirFS(from)); err != nil {
		t.Fatal(err)
	}
}
