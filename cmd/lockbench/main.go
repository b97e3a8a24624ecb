// Command lockbench measures a lock cluster: requests per second, how long clients get no answer when
// the leader dies, how soon the lock of a dead process is granted to the next waiter, whether the
// cluster keeps its leader on a busy machine, and what a whole farm costs its servers.
//
// Unless --connect names running servers, it starts its own, as real processes with data on disk,
// and removes them afterwards. It speaks the line protocol itself and does not use package client.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/lockerd/lockerd/internal/product"
	"github.com/lockerd/lockerd/internal/settings/flaghelp"
	"github.com/lockerd/lockerd/internal/settings/getopt"
	"github.com/lockerd/lockerd/internal/test/loadgen"
	"github.com/lockerd/lockerd/systest/farm"
)

// Exit codes; 64 and 69 are those of sysexits(3).
const (
	exitOK     = 0
	exitMissed = 1
	exitUsage  = 64
	exitFailed = 69
)

var (
	// errMissed is wrapped when a goal is missed.
	errMissed = errors.New("goal missed")

	// errFailed is wrapped when a measurement could not be made.
	errFailed = errors.New("the measurement failed")
)

// interrupted is the signal that has ended the context of a measurement.
type interrupted struct{ syscall.Signal }

func (i interrupted) Error() string { return i.String() }

func main() {
	ctx, cancel := context.WithCancelCause(context.Background())
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	// Signals after the first one are ignored, so that the short cleanup always finishes. A second
	// signal does not always mean that the user is impatient. This process may be the child of another
	// lockbench (see isolate). When that parent dies, the kernel may send SIGTERM more than once
	// (Pdeathsig).
	go func() { cancel(interrupted{(<-signals).(syscall.Signal)}) }()
	os.Exit(run(ctx, os.Args[1:], os.Stdout, os.Stderr))
}

// run executes a command line and returns the exit code.
func run(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	out := &getopt.Output{Writer: stdout}
	root := newRoot(out, stderr)
	root.SetArgs(args)
	root.SetOut(out)
	root.SetErr(stderr)
	err := root.ExecuteContext(ctx)
	if err == nil {
		err = out.Err
	}
	if err == nil {
		return exitOK
	}
	if inside := (insideError{}); errors.As(err, &inside) {
		return inside.code // the child of isolate has already printed the result or the error
	}
	if by := (interrupted{}); errors.As(context.Cause(ctx), &by) {
		fmt.Fprintln(stderr, "lockbench: interrupted")
		return 128 + int(by.Signal)
	}
	fmt.Fprintf(stderr, "lockbench: %s\n", getopt.Printable(strings.ReplaceAll(err.Error(), "\n", "; ")))
	switch {
	case errors.Is(err, errMissed):
		return exitMissed
	case errors.Is(err, errFailed):
		return exitFailed
	case errors.Is(err, getopt.ErrOutput):
		return getopt.ExitOutput
	}
	return exitUsage // all other errors are wrong options or arguments
}

// program contains the state and the options that all commands share.
type program struct {
	out     *getopt.Output
	err     io.Writer
	lockerd string
	json    bool
	noGoals bool
	keys    bool
}

func newRoot(stdout *getopt.Output, stderr io.Writer) *cobra.Command {
	p := &program{out: stdout, err: stderr}
	root := &cobra.Command{
		Use:   "lockbench",
		Short: "Measure a lock cluster",
		Long: `lockbench measures a lock cluster. It starts the servers by itself, on loopback
with their data in a temporary directory, and removes them afterwards.

With --keys, these servers get a new cluster key, and the clients use TLS.

With --connect, pairs and handoff measure servers that are already running. The
clients then use TLS if IPCLOCKER_KEY_FILE names a key file, or if
IPCLOCKER_TLS_CERT, IPCLOCKER_TLS_KEY and IPCLOCKER_TLS_CA name PEM files.

Exit status:
   0  measured, and all goals are met
   1  measured, and a goal is missed (failover, deaths, elections, farm)
  64  wrong option or argument
  69  could not measure: a server did not start, or a client got no answer
  74  the output cannot be written
 128+n  signal n ended lockbench`,
		Example: `  lockbench pairs --servers 3 --clients 256
  lockbench pairs --clients 64 --reconnect --json
  lockbench handoff --servers 3 --waiters 1000
  lockbench failover --runs 20
  lockbench failover --runs 20 --keys
  lockbench failover --cut --runs 5
  lockbench deaths --runs 200
  lockbench elections --for 60s
  lockbench command
  lockbench farm --hosts 100 --jobs 10000
  lockbench memory
  lockbench costs --baseline /opt/old/bin
  lockbench pairs --connect node1:1751,node2:1751 --clients 16`,
		Version:           product.Version,
		SilenceErrors:     true,
		SilenceUsage:      true,
		Args:              cobra.NoArgs,
		CompletionOptions: cobra.CompletionOptions{HiddenDefaultCmd: true},
		RunE: func(*cobra.Command, []string) error {
			return errors.New("no measurement was given; see lockbench --help")
		},
	}
	root.SetVersionTemplate("Version: {{.Version}}\n")
	f := root.PersistentFlags()
	f.StringVar(&p.lockerd, "lockerd", "", "`path` of lockerd (default: beside lockbench)")
	f.BoolVar(&p.json, "json", false, "print JSON, for programs")
	root.AddCommand(p.pairsCommand(), p.handoffCommand(), p.failoverCommand(), p.deathsCommand(), p.electionsCommand(), p.commandCommand(),
		p.farmCommand(), p.memoryCommand(), p.costsCommand(),
		hidden("spin", "Be a busy loop", func(ctx context.Context) {
			for ctx.Err() == nil {
			}
		}),
		hidden("idle", "Do nothing", func(ctx context.Context) { <-ctx.Done() }))
	root.SetFlagErrorFunc(func(c *cobra.Command, err error) error { return getopt.Suggest(c.Flags(), err) })
	getopt.Decimal(root)
	flaghelp.UseIn(root)
	return root
}

// Bounds of the options.
const (
	maxClients  = 200_000
	maxServers  = 7
	maxTime     = time.Hour
	maxPipeline = 512
	maxRuns     = 1000
)

// measurement is one of the commands.
type measurement interface {
	validate() error
	run(ctx context.Context, p *program) (result, error)
}

// unfinished is the error of a measurement that has a part of its result.
type unfinished struct {
	error
	result result
}

// bind makes the command c run the measurement m, and returns c. c takes options, but no arguments.
func (p *program) bind(c *cobra.Command, m measurement) *cobra.Command {
	c.Args = cobra.NoArgs
	c.RunE = func(c *cobra.Command, _ []string) error {
		if err := getopt.RefuseEmpty(c.Flags(), "lockerd", "lockersh", "baseline"); err != nil {
			return err
		}
		if err := m.validate(); err != nil {
			return err
		}
		r, err := m.run(c.Context(), p)
		if part := (unfinished{}); errors.As(err, &part) {
			err = errors.Join(err, p.report(part.result))
		}
		if err != nil {
			return fmt.Errorf("%w: %w", errFailed, err)
		}
		if err := p.report(r); err != nil {
			return err
		}
		return p.judge(r.missed())
	}
	return c
}

// judge returns an error if goals are missed, unless --no-goals is given.
func (p *program) judge(missed []string) error {
	if len(missed) == 0 || p.noGoals {
		return nil
	}
	return fmt.Errorf("%w: %s", errMissed, strings.Join(missed, "; "))
}

// target contains the options that pairs and handoff share.
type target struct {
	servers int      // how many servers to start
	connect []string // addresses of running servers; if not empty, none are started
	time    time.Duration
	proto   int // the protocol version
}

func (t *target) flags(c *cobra.Command, p *program) {
	f := c.Flags()
	f.IntVar(&t.servers, "servers", 1, "start this `many` servers")
	f.StringSliceVar(&t.connect, "connect", nil, "measure the running servers at `host:port,...` instead of starting some")
	f.DurationVar(&t.time, "for", 3*time.Second, "measure for this `long`")
	f.IntVar(&t.proto, "proto", 1, "protocol `version`: 1 is IPC::Locker's")
	p.keysFlag(c)
	c.MarkFlagsMutuallyExclusive("servers", "connect")
	c.MarkFlagsMutuallyExclusive("keys", "connect")
}

// validate checks the options in t, and the number of clients. option names the flag that has set that
// number, for the error message.
func (t *target) validate(option string, clients int) error {
	if t.proto != 1 && t.proto != 2 {
		return fmt.Errorf("--proto %d: the value must be 1 or 2", t.proto)
	}
	return errors.Join(inRange("servers", t.servers, 1, maxServers), inRange(option, clients, 1, maxClients),
		inRange("for", t.time, time.Millisecond, maxTime))
}

// run calls measure with all client ports. Without --connect, it first starts the servers, and
// removes them afterwards.
func (t *target) run(ctx context.Context, p *program, clients int, measure func(context.Context, []loadgen.Port) (result, error)) (r result, err error) {
	if err := allowFiles(clients); err != nil {
		return nil, err
	}
	if len(t.connect) > 0 {
		ports, err := givenPorts(t.connect)
		if err != nil {
			return nil, err
		}
		return measure(ctx, ports)
	}
	f, err := p.start(ctx, farm.Options{Servers: t.servers})
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	return measure(ctx, f.ports(f.Nodes))
}

func inRange[T int | time.Duration](name string, v, low, high T) error {
	if v < low || v > high {
		return fmt.Errorf("--%s %v: the value must be from %v to %v", name, v, low, high)
	}
	return nil
}
