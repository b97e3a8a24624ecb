package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/lockerd/lockerd/internal/test/loadgen"
)

// command measures what a lock adds to a command that does nothing.
type command struct {
	runs, servers int
	lockersh      string
	idle          time.Duration
}

func (p *program) commandCommand() *cobra.Command {
	var m command
	c := &cobra.Command{
		Use:   "command",
		Short: "Measure lockersh and dflock with a command that does nothing, beside flock(1)",
		Long: `lockersh, dflock and flock take turns to run true(1) with /bin/sh -c, each under a
free lock. In the row "dflock FD", dflock locks a descriptor, and the run lasts until
its keeper has ended. dflock must be beside lockersh. A missing program is left out.

The cluster is set up as by lockctl init: it has a key, lockersh reaches an agent
through its socket, and the job has a failover time.

The processor time of a run is the median for the program and the processes that it
waits for, without the nodes. Then each program runs an idle job. The last columns
describe the processes beside that job. Their memory leaves out the program's file,
which all jobs share.`,
	}
	f := c.Flags()
	f.IntVar(&m.runs, "runs", 100, "run each this `many` times")
	f.IntVar(&m.servers, "servers", 1, "start this `many` servers")
	f.StringVar(&m.lockersh, "lockersh", "", "`path` of lockersh (default: beside lockbench)")
	f.DurationVar(&m.idle, "idle", 15*time.Second, "measure an idle job for this `long`; 0 skips that")
	return p.bind(c, &m)
}

func (m *command) validate() error {
	return errors.Join(inRange("runs", m.runs, 1, maxRuns), inRange("servers", m.servers, 1, maxServers), inRange("idle", m.idle, 0, maxTime))
}

type commandResult struct {
	Lockersh   *wrapper `json:"lockersh"`
	Dflock     *wrapper `json:"dflock,omitempty"`
	Descriptor *wrapper `json:"dflock_descriptor,omitempty"`
	Flock      *wrapper `json:"flock,omitempty"`
}

// wrapper is a program that runs a shell command under a lock, with its costs.
type wrapper struct {
	loadgen.Spread
	Processor loadgen.Millis `json:"processor_ms"`
	Idle      *idleCost      `json:"idle,omitempty"`

	name       string
	file       string // if it is not empty, argv locks a descriptor of this file, and runs no command
	argv, env  []string
	took, used loadgen.Samples
}

func (r *commandResult) wrappers() []*wrapper {
	return slices.DeleteFunc([]*wrapper{r.Lockersh, r.Dflock, r.Descriptor, r.Flock}, func(w *wrapper) bool { return w == nil })
}

func (r *commandResult) table() [][]any {
	rows := [][]any{{"program", "runs", "p50 ms", "p99 ms", "worst ms", "processor ms"}}
	if r.Lockersh.Idle != nil {
		rows[0] = append(rows[0], "processes", "threads", "MB", "idle ms/s", "wake-ups/s")
	}
	for _, w := range r.wrappers() {
		row := []any{w.name, w.Count, w.Spread, w.Processor}
		if c := w.Idle; c != nil {
			row = append(row, c.Processes, c.Threads, fmt.Sprintf("%.1f", float64(c.Memory)/megabyte), fmt.Sprintf("%.2f", c.Processor), fmt.Sprintf("%.1f", c.WakeUps))
		}
		rows = append(rows, row)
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
	dir, err := os.MkdirTemp("", "lockbench-")
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	f, env, err := p.startSite(ctx, dir, m.servers)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	r := &commandResult{Lockersh: &wrapper{name: "lockersh", argv: []string{m.lockersh, "--lock", "bench"}, env: env}}
	dflock, errNoDflock := exec.LookPath(filepath.Dir(m.lockersh) + "/dflock")
	if errNoDflock == nil {
		r.Dflock = &wrapper{name: "dflock", argv: []string{dflock, filepath.Join(dir, "dflock"), "/bin/sh", "-c"}, env: env}
		r.Descriptor = &wrapper{name: "dflock FD", argv: []string{dflock, "3"}, env: env, file: filepath.Join(dir, "descriptor")}
	}
	flock, errNoFlock := exec.LookPath("flock")
	if errNoFlock == nil {
		r.Flock = &wrapper{name: "flock", argv: []string{flock, filepath.Join(dir, "flock"), "/bin/sh", "-c"}, env: env} // flock -c would use $SHELL
	}
	all := r.wrappers()
	for i := range (1 + m.runs) * len(all) {
		err = all[i%len(all)].runOnce(ctx)
		if err != nil {
			return nil, err
		}
	}
	for _, w := range all {
		w.Spread, w.Processor = w.took[1:].Spread(), w.used[1:].Spread().P50 // the first run waits for the new cluster
	}
	if m.idle == 0 {
		return r, nil
	}
	return r, loadgen.Each(ctx, len(all), len(all), func(ctx context.Context, i int) (err error) {
		all[i].Idle, err = all[i].idle(ctx, m.idle)
		return err
	})
}

func (w *wrapper) command(ctx context.Context, script string) *exec.Cmd {
	argv := w.argv
	if w.file != "" {
		argv = []string{"/bin/sh", "-c"}
	}
	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	cmd.Args, cmd.Env = append(cmd.Args, script), w.env
	return cmd
}

// runOnce runs true(1), and notes the times.
func (w *wrapper) runOnce(ctx context.Context) error {
	cmd := w.command(ctx, "true")
	began := time.Now()
	lock, err := w.lockDescriptor(ctx)
	if err != nil {
		return err
	}
	out, err := cmd.CombinedOutput()
	beside, errLock := lock.close()
	err = errors.Join(err, errLock)
	if err != nil {
		return fmt.Errorf("run %s: %w: %s", w.argv[0], err, out)
	}
	w.took = append(w.took, time.Since(began))
	w.used = append(w.used, beside+cmd.ProcessState.UserTime()+cmd.ProcessState.SystemTime())
	return nil
}
