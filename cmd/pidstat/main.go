// Command pidstat checks whether processes on other hosts exist.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"time"

	"github.com/spf13/pflag"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/internal/product"
	"github.com/lockerd/lockerd/internal/settings/flaghelp"
	"github.com/lockerd/lockerd/internal/settings/getopt"
	"github.com/lockerd/lockerd/internal/settings/suggest"
	"github.com/lockerd/lockerd/pidprobe"
)

// Exit codes besides getopt.ExitUsage. They are IPC::Locker's.
const (
	exitUp      = 0
	exitDown    = 1
	exitUnknown = 2 // for at least one process, it is unknown whether it exists
)

// maxParallel is how many questions may wait for an answer at the same time.
const maxParallel = 64

type options struct {
	help, version, silent, debug bool

	host, port string
}

func flags(o *options) *pflag.FlagSet {
	fs := pflag.NewFlagSet("pidstat", pflag.ContinueOnError)
	fs.SortFlags = false
	fs.StringVar(&o.host, "host", "localhost", "`host` of each PID that is given without a host")
	fs.StringVar(&o.port, "port", "", "ask only this UDP `port` of each host, not the cluster: a number or the name of a service")
	fs.BoolVar(&o.silent, "silent", false, "print nothing, and return only the exit status")
	fs.BoolVar(&o.debug, "debug", false, "print each answer and how long it took on standard error")
	fs.BoolVar(&o.version, "version", false, "print the version")
	fs.BoolVar(&o.help, "help", false, "print this text")
	return fs
}

const helpHead = `pidstat - check whether processes on other hosts exist

Usage: pidstat [OPTION]... exists [HOST:]PID...

pidstat asks the cluster, which it finds as lockersh does. If no node can tell,
it asks the host's pidstatd for up to five seconds, on the UDP port of that
service, or else 1752. It prints one line for each process:

  HOST:PID up         the process exists
  HOST:PID down       the process does not exist, or is a zombie
  HOST:PID host_down  unknown, for example because the host has not answered

If HOST is localhost or the name of this host, pidstat checks the process
directly, and needs no pidstatd.

Options:
`

const helpTail = `
Options can be shortened, can begin with one dash, and can follow the command.

Exit status:
   0  all processes exist
   1  at least one process does not exist, and none is unknown
   2  it is unknown whether one of the processes exists
  64  wrong usage

Examples:
  pidstat exists 3459 host1:4220 host2:9821
  if pidstat --silent exists build7:4711; then echo running; fi
`

func main() { os.Exit(run(os.Args[1:], os.Stdout, os.Stderr)) }

func run(args []string, stdout, stderr io.Writer) int {
	var o options
	fs := flags(&o)
	words, err := getopt.Parse(fs, args, true)
	switch {
	case err != nil:
		return misuse(stderr, "%v", suggest.Or(err, ", see --help"))
	case o.help:
		fmt.Fprint(stdout, helpHead, flaghelp.Text(fs, 80), helpTail)
		return exitUp
	case o.version:
		fmt.Fprintf(stdout, "Version: %s\n", product.Version)
		return exitUp
	case len(words) == 0:
		return misuse(stderr, "No command specified, see --help")
	case words[0] != "exists":
		return misuse(stderr, "Unknown pidstat command: %s", getopt.Quote(words[0]))
	case len(words) == 1:
		return misuse(stderr, "exists needs the PID of at least one process; is a variable empty?")
	}
	var all []client.Process
	for _, w := range words[1:] {
		p, err := client.ParseProcess(w, o.host)
		if err != nil {
			return misuse(stderr, "%v", err)
		}
		all = append(all, p)
	}
	ctx := context.Background() // a signal ends the program as usual
	port, err := pidprobe.Port(ctx, o.port)
	if err != nil {
		return misuse(stderr, "--port: %v", err)
	}
	c := &pidprobe.Client{Port: port}
	if slices.ContainsFunc(all, func(p client.Process) bool { return !c.Local(p.Host) && net.ParseIP(p.Host) == nil }) {
		c.Names = []string{client.FQDN()} // only if needed, because FQDN may take a second
	}
	find := finder(c.Exists)
	if o.port == "" {
		find = clusterFirst(ctx, c, all)
	}
	return o.exists(ctx, find, all, stdout, stderr)
}

// outcome is the answer about one process, and how long it took.
type outcome struct {
	verdict pidprobe.Verdict
	err     error
	took    time.Duration
}

// exists asks about up to maxParallel processes at the same time, and prints the answers in
// the order of the command line. It returns the exit status.
func (o *options) exists(ctx context.Context, find finder, all []client.Process, stdout, stderr io.Writer) int {
	outcomes := make([]chan outcome, len(all))
	for i := range outcomes {
		outcomes[i] = make(chan outcome, 1)
	}
	slots := make(chan struct{}, maxParallel)
	go func() {
		for i, p := range all {
			slots <- struct{}{}
			go func() {
				defer func() { <-slots }()
				began := time.Now()
				v, err := find(ctx, p.Host, p.PID)
				outcomes[i] <- outcome{v, err, time.Since(began)}
			}()
		}
	}()
	code, explained := exitUp, make(map[string]bool)
	for i, p := range all {
		x := <-outcomes[i]
		word := "host_down"
		switch {
		case x.err == nil && x.verdict == pidprobe.Alive:
			word = "up"
		case x.err == nil && x.verdict == pidprobe.Dead:
			word = "down"
			code = max(code, exitDown)
		default:
			code = exitUnknown
		}
		if o.debug {
			fmt.Fprintf(stderr, "pidstat: %v is %v after %v, error: %v\n", p, x.verdict, x.took, x.err)
		} else if errors.Is(x.err, pidprobe.ErrNoHost) && !o.silent {
			fmt.Fprintf(stderr, "%%Error: Can't find host %s\n", p.Host)
		} else if errors.As(x.err, new(clusterDoubt)) && !o.silent && !explained[x.err.Error()] {
			explained[x.err.Error()] = true
			fmt.Fprintf(stderr, "pidstat: nobody answers for %v: %v\n", p, x.err)
		}
		if !o.silent {
			fmt.Fprintf(stdout, "%v %s\n", p, word)
		}
	}
	return code
}

func misuse(w io.Writer, format string, args ...any) int {
	fmt.Fprintf(w, "%%Error: "+format+"\n", args...)
	return getopt.ExitUsage
}
