package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/lockerd/lockerd/systest/farm"
)

// driverVariable makes this program a driver: of the command in its arguments, or else of the Go library.
const driverVariable = "VERSUS_DRIVER"

// A library is one contestant of --libraries or --commands.
type library struct {
	language string
	variant  string   // how our client reaches the cluster, or the name of the peer's library
	command  []string // starts its driver
	env      []string
	peer     bool // it is the client of another product

	driver *driver
	costs  [][]cost // indexed by the number of threads and by the round
}

func (l *library) name() string { return l.language + ", " + l.variant }

// compareDrivers measures what a lock costs each contestant. The function contestants starts the other products.
func (o *options) compareDrivers(ctx context.Context, out io.Writer, contestants func(*daemons, *lockerd) (all []*library, versions []string, err error)) error {
	l := &lockerd{name: usualName, program: o.lockerd}
	return o.withCluster(ctx, l, func(d *daemons) error {
		all, versions, err := contestants(d, l)
		if err != nil {
			return err
		}
		if len(o.bursts) > 0 {
			return o.measureBursts(d.ctx, out, slices.DeleteFunc(all, func(l *library) bool { return l.peer }))
		}
		err = o.measureLibraries(d.ctx, all)
		if err != nil {
			return err
		}
		products := strings.Join(append([]string{"lockerd"}, versions...), ", ")
		return printLibraries(out, fmt.Sprintf("%s; servers of each: %d; rounds: %d", products, o.servers, o.rounds), o.clients, all)
	})
}

// allLibraries returns the contestants of --libraries.
func (o *options) allLibraries(d *daemons, l *lockerd) (all []*library, versions []string, err error) {
	all, err = o.ourLibraries(d, l)
	if err != nil {
		return nil, nil, err
	}
	others, versions, err := o.peerLibraries(d)
	return append(all, others...), versions, err
}

// programs returns the path of this program, and the directory of lockerd's programs.
func (o *options) programs() (self, bin string, err error) {
	self, err = os.Executable()
	return self, filepath.Dir(cmp.Or(o.lockerd, self)), err
}

// ourLibraries returns the library of each installed language.
func (o *options) ourLibraries(d *daemons, l *lockerd) ([]*library, error) {
	self, bin, err := o.programs()
	if err != nil {
		return nil, err
	}
	certificate, err := exec.CommandContext(d.ctx, filepath.Join(bin, "lockctl"), "keygen", "--cert", l.clientKey, "--any-user").Output()
	if err == nil {
		err = os.WriteFile(filepath.Join(filepath.Dir(l.clientKey), "client.pem"), certificate, 0o600)
	}
	if err != nil {
		return nil, fmt.Errorf("cannot make a certificate with lockctl: %w", err)
	}
	languages, err := o.languages(d, self)
	if err != nil {
		return nil, err
	}
	return o.bothWays(d, l, bin, languages)
}

// bothWays returns each of our clients twice: beside the agent, and with TLS to the servers.
func (o *options) bothWays(d *daemons, l *lockerd, bin string, languages []library) ([]*library, error) {
	servers := ""
	for _, server := range l.servers {
		servers += fmt.Sprintf("%q, ", server)
	}
	ways := []struct{ name, servers string }{{"agent", fmt.Sprintf("%q, %s", l.socket, servers)}, {"TLS", servers}}
	if len(o.bursts) > 0 {
		address, err := distant(d.ctx, l.servers[0])
		if err != nil {
			return nil, err
		}
		ways[1].name, ways[1].servers = "TLS, 40 ms", fmt.Sprintf("%q", address)
	}
	var all []*library
	for _, way := range ways {
		config := filepath.Join(d.dir, way.name+".toml")
		err := os.WriteFile(config, fmt.Appendf(nil, "servers = [%s]\nkey-file = %q\n", way.servers, l.clientKey), 0o600)
		if err != nil {
			return nil, err
		}
		for _, language := range languages {
			language.variant = way.name
			language.env = append(farm.Environ(), "LOCKERD_CLIENT_CONFIG="+config, "PATH="+bin+":"+os.Getenv("PATH"),
				"PYTHONPATH="+filepath.Join(o.source, "client/python"), driverVariable+"=1")
			all = append(all, &language)
		}
	}
	return all, nil
}

// languages leaves out Java and Node if they are not installed.
func (o *options) languages(d *daemons, self string) ([]library, error) {
	found := []library{{language: "Go", command: []string{self}}, {language: "Python", command: o.pythonDriver("lockerd")}}
	if isInstalled("javac") {
		err := compile(d.ctx, "javac", "-d", d.dir, "-sourcepath", filepath.Join(o.source, "client/java/src/main/java"), o.driverFile("Pairs.java"))
		if err != nil {
			return nil, err
		}
		found = append(found, library{language: "Java", command: []string{"java", "-cp", d.dir, "Pairs"}})
	}
	if isInstalled("node") {
		found = append(found, library{language: "Node", command: o.nodeDriver("lockerd", filepath.Join(o.source, "client/node/lockerd.mjs"))})
	}
	return found, nil
}

func compile(ctx context.Context, command ...string) error {
	output, err := exec.CommandContext(ctx, command[0], command[1:]...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("%s: %w: %s", command[0], err, reason(string(output)))
	}
	return nil
}

// isInstalled tells the user of a missing program.
func isInstalled(program string) bool {
	_, err := exec.LookPath(program)
	if err != nil {
		fmt.Fprintf(os.Stderr, "versus: %s is not in the PATH, so its language is left out\n", program)
	}
	return err == nil
}

func (o *options) driverFile(name string) string {
	return filepath.Join(o.source, "bench/drivers", name)
}

func (o *options) pythonDriver(args ...string) []string {
	return append([]string{o.python, "-B", o.driverFile("pairs.py")}, args...)
}

func (o *options) nodeDriver(args ...string) []string {
	return append([]string{"node", o.driverFile("pairs.mjs")}, args...)
}

// measureLibraries lets the libraries take turns. Each round begins with a different one.
func (o *options) measureLibraries(ctx context.Context, all []*library) (err error) {
	for _, l := range all {
		l.driver, err = startDriver(ctx, l.env, l.command)
		if err != nil {
			return fmt.Errorf("cannot start %s: %w", l.name(), err)
		}
		defer l.driver.stop()
		l.costs = make([][]cost, len(o.clients))
		err := l.warm(slices.Max(o.clients), o.length)
		if err != nil {
			return fmt.Errorf("warm up %s: %w", l.name(), err)
		}
	}
	for round := range o.rounds {
		fmt.Fprintf(os.Stderr, "round %d of %d\n", round+1, o.rounds)
		for w, threads := range o.clients {
			for i := range all {
				l := all[(i+round)%len(all)]
				c, err := l.measure(threads, o)
				if err != nil {
					return fmt.Errorf("measure %s with %d threads: %w", l.name(), threads, err)
				}
				l.costs[w] = append(l.costs[w], c)
			}
		}
	}
	return nil
}

func (l *library) warm(threads int, length time.Duration) error {
	return warm(l.name(), l.language, length, func(length time.Duration) (int, error) {
		c, err := l.driver.pairs(threads, length)
		return c.pairs, err
	})
}

// measure begins with a warm-up, because a library may have closed its connections since its last turn.
func (l *library) measure(threads int, o *options) (cost, error) {
	if _, err := l.driver.pairs(threads, warmUp); err != nil {
		return cost{}, err
	}
	return l.driver.pairs(threads, o.length)
}

// ratiosToPeers compares our library with each peer of its language. Each ratio is the median of
// the ratios within the rounds. work is an index of costs.
func (l *library) ratiosToPeers(all []*library, work int) string {
	var ratios []string
	for _, other := range all {
		if l.peer || !other.peer || other.language != l.language {
			continue
		}
		var values []float64
		for round, c := range l.costs[work] {
			values = append(values, c.turn[rate]/other.costs[work][round].turn[rate])
		}
		ratios = append(ratios, fmt.Sprintf("%.2f of %s", median(values), other.variant))
	}
	return cmp.Or(strings.Join(ratios, ", "), "-")
}

func printLibraries(out io.Writer, about string, threads []int, all []*library) error {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintf(w, "%s\n%s\n\nthreads\tlibrary\tper second\tp50 ms\tp99 ms\tCPU ms\tratios to the peers\n", about, setUp)
	for i, n := range threads {
		for _, l := range all {
			var turns []turn
			var cpu []float64
			for _, c := range l.costs[i] {
				turns, cpu = append(turns, c.turn), append(cpu, c.cpu)
			}
			m := medians(turns)
			fmt.Fprintf(w, "%d\t%s\t%.0f\t%.2f\t%.2f\t%.2f\t%s\n", n, l.name(), m[rate], m[p50], m[p99], median(cpu), l.ratiosToPeers(all, i))
		}
	}
	return w.Flush()
}
