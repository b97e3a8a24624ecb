package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"github.com/spf13/pflag"

	"github.com/lockerd/lockerd/jepsen/internal/run"
	"github.com/lockerd/lockerd/jepsen/internal/versus"
)

const versusUsage = `Usage: jx versus counter|death [OPTION]...

Compares lockersh with "etcdctl lock". Each tool gets a cluster of three servers on loopback.
The clusters run in turn, on the same disk. If etcd and etcdctl are not installed, they are left out.

  counter    processes add 1 to a number in a file. Some are stopped between their read and
             their write, for longer than any lease. The test counts lost updates.
  death      holders are killed. The test measures the time until the next command runs.

jx versus counter --help and jx versus death --help list the options.

Exit status:
   0  lockersh passed
   1  lockersh lost an update, or let two commands run at the same time
   3  undecided: the test is incomplete, or could not have found a fault
  64  wrong usage
  70  the harness has failed

Examples:
  jx versus counter
  jx versus counter --ttl 10s --pauses 3 --json
  jx versus death --runs 20 --ttl 2s,10s
`

// versusConfig tells the program inside the sandbox which of the two tests to do.
type versusConfig struct {
	Programs versus.Programs
	Counter  *versus.Counter
	Death    *versus.Death
	JSON     bool
}

const (
	versusVar    = "JX_VERSUS" // environment variable with the versusConfig, as JSON
	versusInside = "versus-inside"
	versusPrefix = run.Prefix + "versus-" // the beginning of directory names
)

func cmdVersus(ctx context.Context, args []string, out io.Writer) (int, error) {
	if len(args) == 0 {
		return exitUsage, usageError{errors.New("give a test, counter or death; see jx versus --help")}
	}
	switch args[0] {
	case "--help", "-h", "help":
		fmt.Fprint(out, versusUsage)
		return exitPass, nil
	case "counter":
		return versusCounter(ctx, args[1:], out)
	case "death":
		return versusDeath(ctx, args[1:], out)
	}
	return exitUsage, usageError{fmt.Errorf("no test %q: counter or death", args[0])}
}

func versusCounter(ctx context.Context, args []string, out io.Writer) (int, error) {
	fs := newFlags("versus counter", "[OPTION]...", out)
	var t versus.Counter
	fs.IntVar(&t.Processes, "processes", 8, "`number` of processes that add at the same time")
	fs.IntVar(&t.Times, "times", 20, "`number` of times that each process adds 1")
	fs.IntVar(&t.Pauses, "pauses", 5, "stop this `many` holders, spread over the test")
	fs.DurationVar(&t.Pause, "pause", 0, "stop each of them for this `long`; default: twice the --ttl plus two seconds")
	fs.DurationVar(&t.TTL, "ttl", 2*time.Second, "`time` to live of the leases of etcdctl and of lockersh --lease")
	return versusRun(ctx, fs, args, out, func(c *versusConfig) error {
		t = t.WithDefaults()
		c.Counter = &t
		return t.Validate()
	})
}

func versusDeath(ctx context.Context, args []string, out io.Writer) (int, error) {
	fs := newFlags("versus death", "[OPTION]...", out)
	var t versus.Death
	fs.IntVar(&t.Runs, "runs", 20, "kill this `many` holders of each kind")
	fs.DurationSliceVar(&t.TTLs, "ttl", []time.Duration{2 * time.Second}, "`time` to live of etcdctl's lease; give several, separated by commas, to test each in turn")
	return versusRun(ctx, fs, args, out, func(c *versusConfig) error {
		c.Death = &t
		return t.Validate()
	})
}

// versusRun parses the command line, and runs the test in a sandbox. After the parsing, it calls
// complete to fill in and validate the test. When the sandbox ends, the kernel ends all its
// processes.
func versusRun(ctx context.Context, fs *pflag.FlagSet, args []string, out io.Writer, complete func(*versusConfig) error) (int, error) {
	var c versusConfig
	p := &c.Programs
	fs.StringVar(&p.Lockerd, "lockerd", "", "test this `program` (default: build it from this source tree)")
	fs.StringVar(&p.Lockersh, "lockersh", "", "test this `program` (default: build it from this source tree)")
	fs.StringVar(&p.Etcd, "etcd", "", "compare with this `program` (default: look it up in PATH)")
	fs.StringVar(&p.Etcdctl, "etcdctl", "", "compare with this `program` (default: look it up in PATH)")
	fs.StringVar(&p.Dir, "dir", os.TempDir(), "`directory` on a real disk, for a temporary directory with all data")
	fs.BoolVar(&c.JSON, "json", false, "print the result as JSON")
	if err := parse(fs, args, 0, 0); err != nil {
		return exitPass, err
	}
	if err := complete(&c); err != nil {
		return exitUsage, usageError{err}
	}
	var err error
	if p.Dir, err = os.MkdirTemp(p.Dir, versusPrefix); err != nil {
		return exitHarness, err
	}
	defer os.RemoveAll(p.Dir)
	if err := versusPrograms(ctx, p); err != nil {
		return exitHarness, err
	}
	b, err := json.Marshal(c)
	if err != nil {
		return exitHarness, err
	}
	if err := os.Setenv(versusVar, string(b)); err != nil {
		return exitHarness, err
	}
	return sandbox(out, versusInside)
}

// versusPrograms finds the programs to run, or builds them.
func versusPrograms(ctx context.Context, p *versus.Programs) error {
	for _, b := range []struct {
		path *string
		name string
	}{{&p.Lockerd, "lockerd"}, {&p.Lockersh, "lockersh"}} {
		if *b.path != "" {
			continue
		}
		*b.path = filepath.Join(p.Dir, b.name)
		// Like a release, build with -trimpath and without cgo.
		cmd := exec.CommandContext(ctx, "go", "build", "-trimpath", "-o", *b.path, "github.com/lockerd/lockerd/cmd/"+b.name)
		cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
		if said, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("build %s: %w: %s; or give a --%s", b.name, err, said, b.name)
		}
	}
	for _, b := range []struct {
		path *string
		name string
	}{{&p.Etcd, "etcd"}, {&p.Etcdctl, "etcdctl"}} {
		if *b.path == "" {
			*b.path, _ = exec.LookPath(b.name) // an empty path means that it is not installed
		}
	}
	var err error
	if p.Self, err = os.Executable(); err != nil {
		return err
	}
	for _, path := range []*string{&p.Self, &p.Lockerd, &p.Lockersh, &p.Etcd, &p.Etcdctl, &p.Dir} {
		if *path == "" {
			continue
		}
		if *path, err = filepath.Abs(*path); err != nil {
			return err
		}
		if _, err := os.Stat(*path); err != nil {
			return err
		}
	}
	return nil
}

// cmdVersusInside does the test that the program outside the sandbox has prepared.
func cmdVersusInside(ctx context.Context, _ []string, out io.Writer) (int, error) {
	var c versusConfig
	if err := json.Unmarshal([]byte(os.Getenv(versusVar)), &c); err != nil {
		return exitHarness, fmt.Errorf("%s: %w", versusVar, err)
	}
	if _, _, err := run.Enter(); err != nil {
		return exitHarness, err
	}
	if err := versus.Prepare(); err != nil {
		return exitHarness, err
	}
	if c.Counter != nil {
		ctx, cancel := context.WithTimeout(ctx, c.Counter.Time())
		defer cancel()
		r, err := c.Counter.Run(ctx, c.Programs)
		return versusReport(r, err, c.JSON, out)
	}
	ctx, cancel := context.WithTimeout(ctx, c.Death.Time())
	defer cancel()
	r, err := c.Death.Run(ctx, c.Programs)
	return versusReport(r, err, c.JSON, out)
}

// versusReport prints the result of a test, and returns the exit status for its verdict.
func versusReport(r interface {
	Print(io.Writer) error
	Verdict() (versus.Verdict, string)
}, err error, asJSON bool, out io.Writer,
) (int, error) {
	if err != nil {
		return exitHarness, err
	}
	verdict, why := r.Verdict()
	if asJSON {
		e := json.NewEncoder(out)
		e.SetIndent("", "  ")
		err = e.Encode(map[string]any{"result": r, "verdict": why})
	} else {
		err = r.Print(out)
	}
	if err != nil {
		return exitHarness, err
	}
	return map[versus.Verdict]int{versus.Pass: exitPass, versus.Fail: exitFail, versus.Undecided: exitUndecided}[verdict], nil
}

// versusCommand turns a function of package versus into a subcommand of jx. During jx versus,
// lockersh and etcdctl run these subcommands while they hold a lock.
func versusCommand(f func(args []string) error) command {
	return func(_ context.Context, args []string, _ io.Writer) (int, error) {
		if err := f(args); err != nil {
			return exitHarness, err
		}
		return exitPass, nil
	}
}
