package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"

	"github.com/lockerd/lockerd/internal/loadgen"
	"github.com/lockerd/lockerd/systest/farm"
)

// command measures what a lock adds to a command that does nothing.
type command struct {
	runs, servers int
	lockersh      string
}

func (p *program) commandCommand() *cobra.Command {
	var m command
	c := &cobra.Command{
		Use:   "command",
		Short: "Measure lockersh with a command that does nothing, beside flock(1)",
		Long: `lockersh and flock take turns to run true(1), each under a free lock. Both run it
with /bin/sh -c. If flock is not installed, only lockersh is measured.`,
	}
	f := c.Flags()
	f.IntVar(&m.runs, "runs", 100, "run each this `many` times")
	f.IntVar(&m.servers, "servers", 1, "start this `many` servers")
	f.StringVar(&m.lockersh, "lockersh", "", "`path` of lockersh (default: beside lockbench)")
	return p.bind(c, &m)
}

func (m *command) validate() error {
	return errors.Join(inRange("runs", m.runs, 1, maxRuns), inRange("servers", m.servers, 1, maxServers))
}

type commandResult struct {
	Lockersh loadgen.Spread  `json:"lockersh"`
	Flock    *loadgen.Spread `json:"flock,omitempty"`
}

func (r *commandResult) table() [][]any {
	rows := [][]any{{"program", "runs", "p50 ms", "p99 ms", "worst ms"}, {"lockersh", r.Lockersh.Count, r.Lockersh}}
	if r.Flock != nil {
		rows = append(rows, []any{"flock", r.Flock.Count, *r.Flock})
	}
	return rows
}

func (*commandResult) missed() []string { return nil }

func (m *command) run(ctx context.Context, p *program) (_ result, err error) {
	if m.lockersh == "" {
		self, err := os.Executable()
		if err != nil {
			return nil, fmt.Errorf("find lockersh: %w", err)
		}
		m.lockersh = filepath.Join(filepath.Dir(self), "lockersh")
	}
	f, err := farm.New(ctx, farm.Options{Binary: p.lockerd, Servers: m.servers})
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	n := f.Nodes[0]
	lockersh := []string{m.lockersh, "--dhost", n.Host, "--port", fmt.Sprint(n.Port), "--lock", "bench", "true"}
	flock := []string{"flock", filepath.Join(n.DataDir(), "flock"), "/bin/sh", "-c", "true"} // flock -c would use $SHELL
	_, errNoFlock := exec.LookPath(flock[0])

	var ours, theirs loadgen.Samples
	for range m.runs {
		took, err := timed(ctx, lockersh)
		if err != nil {
			return nil, err
		}
		ours = append(ours, took)
		if errNoFlock != nil {
			continue
		}
		if took, err = timed(ctx, flock); err != nil {
			return nil, err
		}
		theirs = append(theirs, took)
	}
	r := &commandResult{Lockersh: ours.Spread()}
	if errNoFlock == nil {
		s := theirs.Spread()
		r.Flock = &s
	}
	return r, nil
}

// timed runs a program, and returns how long that took.
func timed(ctx context.Context, argv []string) (time.Duration, error) {
	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	cmd.Env = farm.Environ()
	began := time.Now()
	out, err := cmd.CombinedOutput()
	if err != nil {
		return 0, fmt.Errorf("run %s: %w: %s", argv[0], err, out)
	}
	return time.Since(began), nil
}
