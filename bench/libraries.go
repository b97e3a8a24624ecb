package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"text/tabwriter"

	"github.com/lockerd/lockerd/systest/farm"
)

// driverVariable makes this program the driver of the Go library.
const driverVariable = "VERSUS_DRIVER"

// pythonLibraries are the usual clients of the peers.
var pythonLibraries = map[string]string{"etcd": "etcd3", "zookeeper": "kazoo"}

// A library is one contestant of --libraries.
type library struct {
	name    string
	command []string // starts its driver
	env     []string
	peer    bool // it is the Python client of another product
	python  bool // it is our Python client, which the report compares with the peers

	driver *driver
	costs  [][]cost // indexed by the number of threads and by the round
}

// compareLibraries measures what a lock costs a program in each language.
func (o *options) compareLibraries(ctx context.Context, out io.Writer) (err error) {
	d, err := newDaemons(ctx)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, d.close()) }()
	l, err := withKeys(o.lockerd, d.dir)
	if err != nil {
		return fmt.Errorf("cannot make the keys: %w", err)
	}
	socket := filepath.Join(d.dir, "agent.sock")
	l.Farm, err = farm.New(ctx, farm.Options{Binary: o.lockerd, Servers: o.servers, Agents: 1, Key: l.serverKey, AgentArgs: []string{"--socket", socket}})
	if err != nil {
		return fmt.Errorf("cannot start lockerd: %w", err)
	}
	defer func() { err = errors.Join(err, l.Close()) }()
	all, err := o.ourLibraries(d, l, socket)
	if err != nil {
		return err
	}
	others, versions, err := o.peerLibraries(d)
	if err != nil {
		return err
	}
	all = append(all, others...)
	err = o.measureLibraries(d.ctx, all)
	if d.ctx.Err() != nil {
		return context.Cause(d.ctx) // a signal has arrived, or a peer's server has exited
	}
	if err != nil {
		return err
	}
	return printLibraries(out, fmt.Sprintf("lockerd%s; servers of each: %d; rounds: %d", versions, o.servers, o.rounds), o.clients, all)
}

// ourLibraries returns each installed language twice: beside the agent, and with TLS to the servers.
func (o *options) ourLibraries(d *daemons, l *lockerd, socket string) ([]*library, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	bin := filepath.Dir(self)
	if o.lockerd != "" {
		bin = filepath.Dir(o.lockerd)
	}
	certificate, err := exec.CommandContext(d.ctx, filepath.Join(bin, "lockctl"), "keygen", "--cert", l.clientKey, "--any-user").Output()
	if err == nil {
		err = os.WriteFile(filepath.Join(d.dir, "client.pem"), certificate, 0o600)
	}
	if err != nil {
		return nil, fmt.Errorf("cannot make a certificate with lockctl: %w", err)
	}
	languages, err := o.languages(d, self)
	if err != nil {
		return nil, err
	}
	servers := ""
	for _, n := range l.Nodes[:o.servers] {
		servers += fmt.Sprintf("%q, ", n.Client())
	}
	var all []*library
	for _, way := range []struct{ name, servers string }{{"agent", fmt.Sprintf("%q, %s", socket, servers)}, {"TLS", servers}} {
		config := filepath.Join(d.dir, way.name+".toml")
		err := os.WriteFile(config, fmt.Appendf(nil, "servers = [%s]\nkey-file = %q\n", way.servers, l.clientKey), 0o600)
		if err != nil {
			return nil, err
		}
		for _, language := range languages {
			language.name += ", " + way.name
			language.env = append(farm.Environ(), "LOCKERD_CLIENT_CONFIG="+config, "PATH="+bin+":"+os.Getenv("PATH"),
				"PYTHONPATH="+filepath.Join(o.source, "client/python"), driverVariable+"=1")
			all = append(all, &language)
		}
	}
	return all, nil
}

// languages leaves out Java and Node if they are not installed.
func (o *options) languages(d *daemons, self string) ([]library, error) {
	found := []library{{name: "Go", command: []string{self}}, {name: "Python", command: o.pythonDriver("lockerd"), python: true}}
	if isInstalled("javac") {
		output, err := exec.CommandContext(d.ctx, "javac", "-d", d.dir, "-sourcepath", filepath.Join(o.source, "client/java/src/main/java"), o.driverFile("Pairs.java")).CombinedOutput()
		if err != nil {
			return nil, fmt.Errorf("javac: %w: %s", err, reason(string(output)))
		}
		found = append(found, library{name: "Java", command: []string{"java", "-cp", d.dir, "Pairs"}})
	}
	if isInstalled("node") {
		found = append(found, library{name: "Node", command: []string{"node", o.driverFile("pairs.mjs"), filepath.Join(o.source, "client/node/lockerd.mjs")}})
	}
	return found, nil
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

// peerLibraries starts the servers of the other products.
func (o *options) peerLibraries(d *daemons) (all []*library, versions string, err error) {
	for _, p := range peers {
		name := pythonLibraries[p.name]
		if name == "" || o.peers[p.name] == "" {
			continue
		}
		missing := exec.CommandContext(d.ctx, o.python, "-c", "import "+name).Run()
		if missing != nil {
			return nil, "", fmt.Errorf("%s cannot import %s: install Debian's python3-%[2]s, name another --python, or give --alone", o.python, name)
		}
		addrs, err := farm.Loopback(o.servers)
		if err != nil {
			return nil, "", err
		}
		version, _, err := p.start(d, o.peers[p.name], addrs)
		if err != nil {
			return nil, "", fmt.Errorf("cannot start %s: %w", p.name, err)
		}
		command := o.pythonDriver(name)
		for _, a := range addrs {
			command = append(command, a.Client())
		}
		all, versions = append(all, &library{name: "Python, " + name, command: command, peer: true}), versions+", "+version
	}
	return all, versions, nil
}

// measureLibraries lets the libraries take turns. Each round begins with a different one.
func (o *options) measureLibraries(ctx context.Context, all []*library) (err error) {
	for _, l := range all {
		l.driver, err = startDriver(ctx, l.env, l.command)
		if err != nil {
			return fmt.Errorf("cannot start %s: %w", l.name, err)
		}
		defer l.driver.stop()
		l.costs = make([][]cost, len(o.clients))
		if _, err := l.driver.pairs(slices.Max(o.clients), min(firstWarmUp, 2*o.length)); err != nil {
			return fmt.Errorf("warm up %s: %w", l.name, err)
		}
	}
	for round := range o.rounds {
		fmt.Fprintf(os.Stderr, "round %d of %d\n", round+1, o.rounds)
		for w, threads := range o.clients {
			for i := range all {
				l := all[(i+round)%len(all)]
				c, err := l.measure(threads, o)
				if err != nil {
					return fmt.Errorf("measure %s with %d threads: %w", l.name, threads, err)
				}
				l.costs[w] = append(l.costs[w], c)
			}
		}
	}
	return nil
}

// measure begins with a warm-up, because a library may have closed its connections since its last turn.
func (l *library) measure(threads int, o *options) (cost, error) {
	if _, err := l.driver.pairs(threads, warmUp); err != nil {
		return cost{}, err
	}
	return l.driver.pairs(threads, o.length)
}

// ratioToBest compares a rate with that of the fastest peer of each round, and returns the median.
func ratioToBest(ours []cost, peers [][]cost) float64 {
	var values []float64
	for round, c := range ours {
		best := 0.0
		for _, peer := range peers {
			best = max(best, peer[round].turn[rate])
		}
		values = append(values, c.turn[rate]/best)
	}
	return median(values)
}

func printLibraries(out io.Writer, about string, threads []int, all []*library) error {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintf(w, "%s\n\nthreads\tlibrary\tper second\tp50 ms\tp99 ms\tCPU ms\tratio to the best peer\n", about)
	for i, n := range threads {
		var peers [][]cost
		for _, l := range all {
			if l.peer {
				peers = append(peers, l.costs[i])
			}
		}
		for _, l := range all {
			var turns []turn
			var cpu []float64
			for _, c := range l.costs[i] {
				turns, cpu = append(turns, c.turn), append(cpu, c.cpu)
			}
			m, compared := medians(turns), "-"
			if l.python && len(peers) > 0 {
				compared = fmt.Sprintf("%.2f", ratioToBest(l.costs[i], peers))
			}
			fmt.Fprintf(w, "%d\t%s\t%.0f\t%.2f\t%.2f\t%.2f\t%s\n", n, l.name, m[rate], m[p50], m[p99], median(cpu), compared)
		}
	}
	return w.Flush()
}
