// Command bench compares lockerd with other products that have locks. All servers run on
// loopback, and the products take turns at the same work. "make versus" builds this command as
// bin/versus, and runs it.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/pflag"
	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/test/loadgen"
	"github.com/lockerd/lockerd/systest/farm"
)

type options struct {
	servers  int
	rounds   int
	length   time.Duration // duration of one measurement
	clients  []int
	waiters  int
	line     bool
	keyless  bool
	alone    bool // leave out the other products
	out      string
	lockerd  string            // path of the program
	baseline string            // path of another build of lockerd, or empty
	peers    map[string]string // maps the name of another product to the path of its program

	libraries bool   // measure the libraries of all languages instead
	commands  bool   // measure the command lines instead
	bursts    []int  // with libraries: measure bursts of these sizes instead
	python    string // their interpreter
	source    string // their source tree

	holders holderOptions
}

func main() {
	// Signals after the first one are ignored, so that they cannot interrupt the cleanup.
	ctx, _ := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	err := versus(ctx)
	if err != nil && !errors.Is(err, pflag.ErrHelp) {
		fmt.Fprintln(os.Stderr, "versus:", strings.ReplaceAll(err.Error(), "\n", "; "))
		os.Exit(1)
	}
}

func versus(ctx context.Context) error {
	if os.Getenv(driverVariable) != "" {
		if len(os.Args) > 1 {
			return drive(os.Stdin, os.Stdout, func(int) error { return runCommand(ctx, os.Args[1:]) })
		}
		return driveGo(ctx, os.Stdin, os.Stdout)
	}
	o, err := parse(os.Args[1:])
	if err != nil {
		return err
	}
	var disk unix.Statfs_t
	if unix.Statfs(os.TempDir(), &disk) == nil && disk.Type == unix.TMPFS_MAGIC {
		fmt.Fprintf(os.Stderr, "versus: %s is in memory, so no server waits for a disk; try TMPDIR=/var/tmp\n", os.TempDir())
	}
	if o.libraries {
		return o.compareDrivers(ctx, os.Stdout, o.allLibraries)
	}
	if o.commands {
		return o.compareDrivers(ctx, os.Stdout, o.allCommands)
	}
	if o.holders.chosen() {
		return o.compareHolders(ctx, os.Stdout)
	}
	err = o.run(ctx, os.Stdout)
	if err == nil && o.baseline != "" && o.servers >= 3 { // fewer servers cannot lose their leader
		err = o.compareRecovery(ctx, os.Stdout)
	}
	return err
}

func parse(args []string) (*options, error) {
	o := options{peers: make(map[string]string)}
	f := pflag.NewFlagSet("versus", pflag.ContinueOnError)
	f.SortFlags = false
	f.IntVar(&o.servers, "servers", 3, "start `N` servers of each system; Redis needs 1")
	f.IntVar(&o.rounds, "rounds", 5, "measure every system `N` times; the systems take turns")
	f.DurationVar(&o.length, "for", time.Second, "the `time` of one measurement")
	f.IntSliceVar(&o.clients, "clients", []int{1, 16, 256}, "measure with each of these `numbers` of clients")
	f.IntVar(&o.waiters, "waiters", 50, "let `N` clients queue for one lock again and again")
	f.BoolVar(&o.keyless, "keyless", false, "also measure a second lockerd cluster, without a key and TLS")
	f.BoolVar(&o.line, "line", false, "like --keyless, and also measure the plain line protocol at the servers of that cluster")
	f.Func("baseline", "also measure the lockerd in this `directory`, such as an earlier release", func(dir string) error {
		path, err := filepath.Abs(filepath.Join(dir, "lockerd"))
		if err == nil {
			o.baseline, err = exec.LookPath(path)
		}
		return err
	})
	f.BoolVar(&o.libraries, "libraries", false, "measure the libraries for Go, Python, Java and Node instead; --clients then counts threads (default 1,16)")
	f.BoolVar(&o.commands, "commands", false, "measure lockersh, etcdctl lock and flock instead; --clients then counts the jobs that want one lock (default 1,8)")
	f.IntSliceVar(&o.bursts, "bursts", nil, "with --libraries: measure bursts of these `numbers` of calls instead, also with a node 40 ms away")
	f.StringVar(&o.python, "python", "python3", "with --libraries: the `program` that runs Python")
	f.StringVar(&o.source, "source", ".", "with --libraries: the `directory` of lockerd's source")
	o.holders.define(f)
	f.BoolVar(&o.alone, "alone", false, "with --keyless, --baseline, --libraries, --commands, --counter or --death: leave out the other products")
	f.StringVar(&o.out, "out", "versus.svg", "write the chart to this `file`")
	f.StringVar(&o.lockerd, "lockerd", "", "`path` of lockerd (default: beside this program)")
	for _, p := range peers {
		f.Func(p.name, "compare with "+p.name+", whose program has this `path` (default: with all products that are installed)", func(path string) error {
			found, err := exec.LookPath(path)
			o.peers[p.name] = found
			return err
		})
	}
	if err := f.Parse(args); err != nil {
		return nil, fmt.Errorf("%w; see --help", err)
	}
	if f.NArg() > 0 {
		return nil, fmt.Errorf("%q is not an option; see --help", f.Arg(0))
	}
	if o.length <= 0 || slices.Min(append(o.clients, o.servers, o.rounds, o.waiters)) < 1 {
		return nil, errors.New("--servers, --rounds, --for, --clients and --waiters must be greater than 0")
	}
	o.keyless = o.keyless || o.line
	if o.commands && (o.libraries || o.keyless || o.baseline != "") {
		return nil, errors.New("--commands excludes --libraries, --keyless, --line and --baseline")
	}
	if o.holders.chosen() && (o.commands || o.libraries || o.keyless || o.baseline != "") {
		return nil, errors.New("--counter and --death exclude --commands, --libraries, --keyless, --line and --baseline")
	}
	err := o.holders.complete()
	if err != nil {
		return nil, err
	}
	if o.commands && !f.Changed("clients") {
		o.clients = []int{1, 8}
	}
	if o.libraries {
		err := o.checkLibraries(f.Changed("clients"))
		if err != nil {
			return nil, err
		}
	}
	return &o, o.findPeers()
}

func (o *options) checkLibraries(hasClients bool) error {
	if o.keyless || o.baseline != "" {
		return errors.New("--libraries excludes --keyless, --line and --baseline")
	}
	if !hasClients {
		o.clients = []int{1, 16}
	}
	_, err := os.Stat(o.driverFile("pairs.py"))
	if err != nil {
		return fmt.Errorf("%w; run versus in lockerd's source, or name that with --source", err)
	}
	return nil
}

// findPeers checks the options for the other products (the peers). If the command line names no
// peer, it looks for the installed ones.
func (o *options) findPeers() error {
	if o.servers > 1 && o.peers["redis"] != "" {
		return errors.New("--redis needs --servers 1: servers of Redis do not agree on their locks")
	}
	withItself := o.keyless || o.baseline != "" || o.libraries || o.commands || o.holders.chosen()
	if o.alone && (!withItself || len(o.peers) > 0) {
		return errors.New("--alone compares lockerd only with itself: give --keyless, --baseline, --libraries, --commands, --counter or --death, and no path of another product")
	}
	if o.alone || len(o.peers) > 0 {
		return nil
	}
	var missing []error
	for _, p := range peers {
		if p.single && o.servers > 1 {
			continue
		}
		path, err := p.find()
		if err != nil {
			missing = append(missing, err)
			continue
		}
		o.peers[p.name] = path
	}
	if len(o.peers) == 0 && !withItself {
		return errors.Join(missing...)
	}
	return nil
}

// run starts the servers, measures them, and removes them.
func (o *options) run(ctx context.Context, out io.Writer) (err error) {
	// Keep package client from using the user's own key, which the clusters that we start would not
	// accept.
	for _, name := range []string{"KEY_FILE", "TLS_CERT", "TLS_KEY", "TLS_CA"} {
		_ = os.Unsetenv("IPCLOCKER_" + name) // it cannot fail on Linux
	}
	d, err := newDaemons(ctx)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, d.close()) }()
	clusters := []*lockerd{{name: usualName, program: o.lockerd}}
	if o.baseline != "" {
		clusters = append(clusters, &lockerd{name: baselineName, program: o.baseline})
	}
	if o.keyless {
		clusters = append(clusters, &lockerd{name: keylessName, program: o.lockerd})
	}
	for _, l := range clusters {
		err = l.start(ctx, d.dir, o.servers)
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, l.Close()) }()
	}
	r, err := o.measure(clusters, d)
	if d.ctx.Err() != nil {
		return context.Cause(d.ctx) // a signal has arrived, or a peer's server has exited
	}
	for _, l := range clusters {
		if err == nil && len(l.Running()) < len(l.Nodes) {
			err = fmt.Errorf("a node of %s has ended", l.name)
		}
	}
	if err != nil {
		return err
	}
	if err := r.print(out); err != nil {
		return err
	}
	if err := os.WriteFile(o.out, r.chart(), 0o644); err != nil {
		return fmt.Errorf("cannot write the chart: %w; choose another file with --out", err)
	}
	_, err = fmt.Fprintln(out, "\nThe chart is in", o.out)
	return err
}

// measure starts the peers, connects the clients of all systems, and lets the systems take turns.
func (o *options) measure(clusters []*lockerd, d *daemons) (*results, error) {
	ctx := d.ctx
	systems, versions, err := o.startSystems(clusters, d)
	if err != nil {
		return nil, err
	}
	for _, s := range systems {
		if err := s.connectAll(ctx, slices.Max(o.clients), o.waiters); err != nil {
			return nil, fmt.Errorf("connect the clients of %s: %w", s.name, err)
		}
		err := s.warm(ctx, o.length)
		if err != nil {
			return nil, fmt.Errorf("warm up %s: %w", s.name, err)
		}
	}
	r := &results{systems: systems, about: fmt.Sprintf("%s; servers of each: %d; rounds: %d", versions, o.servers, o.rounds)}
	for _, n := range o.clients {
		r.add(fmt.Sprint("clients: ", n))
	}
	r.add(fmt.Sprint("handoff, waiters: ", o.waiters))
	for round := range o.rounds {
		fmt.Fprintf(os.Stderr, "round %d of %d\n", round+1, o.rounds)
		if err := o.measureRound(ctx, r, round); err != nil {
			return nil, err
		}
	}
	return r, nil
}

// startSystems starts the peers. It returns all systems to measure, and a text that names the
// products, with the versions of the peers.
func (o *options) startSystems(clusters []*lockerd, d *daemons) (systems []*system, versions string, err error) {
	for _, l := range clusters {
		s, err := l.system()
		if err != nil {
			return nil, "", err
		}
		systems = append(systems, s)
	}
	versions = "lockerd"
	for _, p := range peers {
		if o.peers[p.name] == "" {
			continue
		}
		addrs, err := farm.Loopback(o.servers)
		if err != nil {
			return nil, "", err
		}
		version, more, err := p.start(d, o.peers[p.name], addrs)
		if err != nil {
			return nil, "", fmt.Errorf("cannot start %s: %w", p.name, err)
		}
		systems = append(systems, more...)
		versions += ", " + version
	}
	if keyless := clusters[len(clusters)-1]; o.line {
		systems = append(systems, &system{name: "lockerd line", ours: true, queues: true, connect: withLockers(keyless.line)})
	}
	return systems, versions, nil
}

// measureRound gives each system one turn at each kind of work, and adds the turns to r. Each round
// begins with a different system.
func (o *options) measureRound(ctx context.Context, r *results, round int) error {
	for w, work := range r.work {
		for i := range r.systems {
			i = (i + round) % len(r.systems)
			s := r.systems[i]
			var times loadgen.Samples
			var err error
			length := o.length
			switch {
			case w < len(o.clients):
				times, err = pairs(ctx, s.own[:o.clients[w]], length)
			case s.queues:
				times, length, err = handoffs(ctx, s.shared, length)
			default:
				continue
			}
			var t turn
			if err == nil {
				t, err = newTurn(times, length)
			}
			if err != nil {
				return fmt.Errorf("measure %s with %s: %w", s.name, work, err)
			}
			r.turns[w][i] = append(r.turns[w][i], t)
		}
	}
	return nil
}
