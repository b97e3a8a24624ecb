package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/lockerd/lockerd/jepsen/internal/check"
	"github.com/lockerd/lockerd/jepsen/internal/nemesis"
	"github.com/lockerd/lockerd/jepsen/internal/report"
	"github.com/lockerd/lockerd/jepsen/internal/run"
	"github.com/lockerd/lockerd/jepsen/internal/workload"
	"github.com/lockerd/lockerd/jepsen/overlay"
)

// options are the options of all commands that run clusters.
type options struct {
	run.Config
	jobs  int    // number of runs at the same time, for commands that do many
	spare bool   // delete the histories and logs of runs that passed
	root  string // directory of all stored runs
}

// defaults returns the defaults of most commands.
func defaults() options {
	return options{Config: run.Config{Nodes: 3, Clients: 10, Locks: 5, Rate: 200, Time: 20 * time.Second, Keys: true}, root: "store"}
}

// flags defines the options. Their defaults are the current values.
func (o *options) flags(fs *pflag.FlagSet) {
	fs.IntVar(&o.Nodes, "nodes", o.Nodes, "`number` of servers")
	fs.StringVar(&o.Binary, "lockerd", o.Binary, "test this `program`; default: built from this source tree")
	fs.StringVar(&o.Lockersh, "lockersh", o.Lockersh, "run real jobs with this `program`; default: built from this source tree")
	fs.BoolVar(&o.Snapshots, "snapshots", o.Snapshots, "build servers that take a snapshot after every 16 KiB of log")
	fs.BoolVar(&o.Keys, "keys", o.Keys, "use the keys and permissions that lockctl init writes; --keys=false gives open access")
	o.commonFlags(fs)
}

// commonFlags defines the options that jx selftest shares with the other commands. The method flags
// adds the options that choose the cluster.
func (o *options) commonFlags(fs *pflag.FlagSet) {
	fs.IntVar(&o.Clients, "clients", o.Clients, "`number` of clients")
	fs.IntVar(&o.Locks, "locks", o.Locks, "`number` of locks")
	fs.Float64Var(&o.Rate, "rate", o.Rate, "target number of actions per second, for all clients together")
	fs.DurationVar(&o.Time, "time", o.Time, "how `long` faults are injected in each run")
	fs.Uint64Var(&o.Seed, "seed", o.Seed, "seed of the schedule; 0 chooses one at random and prints it")
	fs.BoolVar(&o.Race, "race", o.Race, "build the servers with the race detector")
	fs.StringVar(&o.root, "store", o.root, "`directory` for the results of runs")
}

func cmdRun(ctx context.Context, args []string, out io.Writer) (int, error) {
	fs := newFlags("run", "[OPTION]...", out)
	o := defaults()
	fs.StringVar(&o.Workload, "workload", "mutex", "what clients do; see jx list")
	fs.StringSliceVar(&o.Nemesis, "nemesis", nil, "faults, separated by commas; \"all\" means every fault that suits the workload, except damaged files; default none")
	retries := fs.String("retries", "on", "on: clients retry until they know the outcome; off: they speak the line protocol, and ask only once")
	fs.BoolVar(&o.NoGuard, "no-guard", false, "let the set accept writes with old fences, to show that the check finds lost elements")
	o.flags(fs)
	if err := parse(fs, args, 0, 0); err != nil {
		return exitPass, err
	}
	if len(o.Nemesis) == 1 && o.Nemesis[0] == "all" {
		o.Nemesis = run.UsualFaults(o.Workload)
	}
	switch *retries {
	case "on", "off":
		o.Raw = *retries == "off"
	default:
		return exitUsage, usageError{fmt.Errorf("--retries %s: it can be on or off", *retries)}
	}
	o.Clocks = slices.ContainsFunc(o.Nemesis, nemesis.NeedsClock)
	if err := o.Validate(); err != nil {
		return exitUsage, usageError{err}
	}
	if err := o.prepare(ctx); err != nil {
		return exitHarness, err
	}
	return runOne(o.Config, os.Stdout)
}

// prepare completes the configuration: the program under test, the seed and the directory.
func (o *options) prepare(ctx context.Context) error {
	if o.Seed == 0 {
		o.Seed = rand.Uint64N(1 << 32)
	}
	var err error
	if o.root, err = filepath.Abs(o.root); err != nil {
		return err
	}
	if o.Binary == "" {
		if o.Binary, err = o.build(ctx); err != nil {
			return err
		}
	}
	if o.Binary, err = filepath.Abs(o.Binary); err != nil {
		return err
	}
	if _, err := exec.LookPath(o.Binary); err != nil { // for a path, LookPath checks that the file can be run
		return usageError{fmt.Errorf("--lockerd: %w", err)}
	}
	if _, err := os.Stat(o.Pidstatd); o.Far() && err != nil {
		if o.Pidstatd, err = build(ctx, filepath.Join(o.root, "bin"), "pidstatd", "pidstatd", nil, false); err != nil {
			return err
		}
	}
	if err := o.findLockersh(ctx, o.Workload); err != nil {
		return err
	}
	if o.Keys {
		if err := o.buildLockctl(ctx); err != nil {
			return err
		}
	}
	if slices.ContainsFunc(o.Nemesis, nemesis.NeedsClock) {
		if has, err := overlay.HasClock(o.Binary); err != nil {
			return err
		} else if !has {
			return fmt.Errorf("%s has no clock that can be set, but some of the faults %v need one: leave out those that need it, or omit --lockerd", o.Binary, o.Nemesis)
		}
	}
	o.Commit = commit(ctx)
	return o.makeRunDir()
}

// makeRunDir creates the directory of a run.
func (o *options) makeRunDir() error {
	name := fmt.Sprintf("%s-%s-%s-%d", time.Now().Format("20060102-150405"), o.Workload, faultsLabel(o.Nemesis), o.Seed)
	o.Store = filepath.Join(o.root, name)
	if err := os.MkdirAll(o.Store, 0o755); err != nil {
		return fmt.Errorf("create a directory for the run: %w", err)
	}
	return nil
}

func faultsLabel(kinds []string) string {
	switch len(kinds) {
	case 0:
		return "none"
	case 1, 2, 3:
		return strings.Join(kinds, "+")
	}
	return fmt.Sprintf("%d-faults", len(kinds))
}

// build builds the server that the options need, and returns its path.
func (o *options) build(ctx context.Context) (string, error) {
	var patches []overlay.Patch
	suffix := ""
	if o.Snapshots {
		patches = append(patches, overlay.Snapshots...)
		suffix += "-snapshots"
	}
	if slices.ContainsFunc(o.Nemesis, nemesis.NeedsClock) {
		patches = append(patches, overlay.Clock...)
		suffix += "-clock"
		o.Clocks = true
	}
	if o.Race {
		suffix += "-race"
	}
	return build(ctx, filepath.Join(o.root, "bin"), "lockerd"+suffix, "lockerd", patches, o.Race)
}

// buildLockctl builds lockctl, which writes the keys and the configuration. It does nothing if the file o.Lockctl exists.
func (o *options) buildLockctl(ctx context.Context) error {
	_, err := os.Stat(o.Lockctl)
	if err != nil {
		o.Lockctl, err = build(ctx, filepath.Join(o.root, "bin"), "lockctl", "lockctl", nil, false)
	}
	return err
}

// findLockersh checks the program of --lockersh, or builds one, if the named workload needs it.
func (o *options) findLockersh(ctx context.Context, name string) (err error) {
	if w, _ := workload.Named(name); !w.Jobs {
		return nil
	}
	if o.Lockersh == "" {
		o.Lockersh, err = build(ctx, filepath.Join(o.root, "bin"), "lockersh", "lockersh", nil, false)
		return err
	}
	if o.Lockersh, err = filepath.Abs(o.Lockersh); err != nil {
		return err
	}
	if _, err := exec.LookPath(o.Lockersh); err != nil {
		return usageError{fmt.Errorf("--lockersh: %w", err)}
	}
	return nil
}

// buildPrefix is the beginning of the names of directories with patched copies of sources.
const buildPrefix = run.Prefix + "build-"

// build builds a program with some patches, and returns its path.
func build(ctx context.Context, dir, name, program string, patches []overlay.Patch, race bool) (string, error) {
	out, err := exec.CommandContext(ctx, "go", "list", "-m", "-f", "{{.Dir}}").Output()
	if err != nil {
		return "", fmt.Errorf("find the source tree (go list -m): %w; or give a --lockerd", err)
	}
	root := strings.TrimSpace(string(out))
	path, err := filepath.Abs(filepath.Join(dir, name))
	if err != nil {
		return "", err
	}
	// The copies must not be in the source tree, where other tools would find them.
	tmp, err := os.MkdirTemp("", buildPrefix)
	if err != nil {
		return "", fmt.Errorf("build %s: %w", name, err)
	}
	defer os.RemoveAll(tmp)
	cmd, err := overlay.Command(ctx, root, filepath.Join(tmp, "o"), patches)
	if err != nil {
		return "", err
	}
	cgo := "CGO_ENABLED=0"
	if race {
		cmd.Args, cgo = append(cmd.Args, "-race"), "CGO_ENABLED=1"
	}
	cmd.Args, cmd.Env = append(cmd.Args, "-o", path, "./cmd/"+program), append(cmd.Environ(), cgo)
	if b, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build %s: %w: %s", name, err, b)
	}
	return path, nil
}

// commit returns the commit of the source tree, or "unknown".
func commit(ctx context.Context) string {
	b, err := exec.CommandContext(ctx, "git", "describe", "--always", "--dirty", "--abbrev=12").Output()
	if err != nil {
		return "unknown"
	}
	return strings.TrimSpace(string(b))
}

// runOne does a single run in a sandbox, and returns its exit status.
func runOne(c run.Config, out io.Writer) (int, error) {
	if err := run.SaveConfig(c); err != nil {
		return exitHarness, err
	}
	return sandbox(out, insideCommand, c.Store)
}

// sandbox runs this program again in a sandbox, and returns its exit status. It returns an error
// for a status that jx does not use, such as the 2 with which a Go program exits after a panic.
func sandbox(out io.Writer, args ...string) (int, error) {
	code, err := run.Sandbox(out, args...)
	if err == nil && !slices.Contains([]int{exitPass, exitFail, exitUndecided, exitUsage, exitHarness}, code) {
		err = fmt.Errorf("the process in the sandbox crashed with status %d; its output says why", code)
	}
	if err != nil {
		return exitHarness, err
	}
	return code, nil
}

// insideCommand is the subcommand of jx that does the run inside the sandbox. Its argument is
// the directory of the run.
const insideCommand = "inside"

// cmdInside does the run that the program outside the sandbox has prepared.
func cmdInside(ctx context.Context, args []string, out io.Writer) (int, error) {
	if len(args) != 1 {
		return exitUsage, usageError{errors.New("this command is for jx itself: see jx --help")}
	}
	c, err := run.LoadConfig(args[0])
	if err != nil {
		return exitHarness, err
	}
	fmt.Fprintf(out, "%s under %s, with %s, seed %d, %v ... ", c.Workload, faultsLabel(c.Nemesis), c.Access(), c.Seed, c.Time)
	in, err := run.Run(ctx, c)
	if err != nil {
		fmt.Fprintln(out, "aborted")
		return exitHarness, fmt.Errorf("%w (what was recorded is in %s)", err, c.Store)
	}
	return judge(c, in, out)
}

// helperCommand turns a helper process of package workload into a subcommand of jx.
func helperCommand(f func(args []string, in io.Reader, out io.Writer) error) command {
	return func(_ context.Context, args []string, out io.Writer) (int, error) {
		return exitPass, f(args, os.Stdin, out)
	}
}

// judge checks a history, and then stores and prints the verdicts.
func judge(c run.Config, in check.Input, out io.Writer) (int, error) {
	results := check.All(in)
	sum := run.Summarize(in)
	sum.Time = c.Time
	verdict := check.Overall(results)
	if verdict == check.Pass {
		sum.Passed = 1
	}
	err := errors.Join(run.SaveResults(c.Store, results, sum), report.Write(c.Store, c, sum, in, results))
	if err != nil {
		return exitHarness, err
	}
	fmt.Fprintf(out, "%s: %d operations (%d ok, %d fail, %d info), %d faults, %d leader changes, %d events\n", verdict,
		sum.Ops, sum.Outcomes["ok"], sum.Outcomes["fail"], sum.Outcomes["info"], total(sum.Faults), sum.Leaders, sum.Events)
	for _, r := range results {
		if r.Verdict == check.Pass {
			continue
		}
		fmt.Fprintf(out, "  %s: %s\n", r.Verdict, r.Check)
		for _, p := range r.Problems {
			fmt.Fprintf(out, "    %s\n", p)
		}
		if r.More > 0 {
			fmt.Fprintf(out, "    and %d more\n", r.More)
		}
	}
	if verdict == check.Pass {
		return exitPass, nil
	}
	fmt.Fprintf(out, "  see %s\n  again: jx replay %s\n", filepath.Join(c.Store, report.Index), c.Store)
	if verdict == check.Undecided {
		return exitUndecided, nil
	}
	return exitFail, nil
}

func total(m map[string]int) int {
	n := 0
	for _, v := range m {
		n += v
	}
	return n
}

func cmdList(_ context.Context, args []string, out io.Writer) (int, error) {
	if err := parse(newFlags("list", "", out), args, 0, 0); err != nil {
		return exitPass, err
	}
	fmt.Fprintln(out, "workloads")
	for _, w := range workload.All {
		fmt.Fprintf(out, "  %-10s %s\n", w.Name, w.About)
	}
	fmt.Fprintln(out, "faults")
	for _, k := range nemesis.Kinds() {
		fmt.Fprintf(out, "  %s\n", k)
	}
	return exitPass, nil
}
