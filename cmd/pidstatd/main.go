// Command pidstatd tells other hosts which processes of this host exist.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"os"
	"os/signal"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/spf13/pflag"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/internal/product"
	"github.com/lockerd/lockerd/internal/settings/flaghelp"
	"github.com/lockerd/lockerd/internal/settings/getopt"
	"github.com/lockerd/lockerd/internal/settings/suggest"
	"github.com/lockerd/lockerd/pidprobe"
)

// Exit codes besides those of package getopt. exitCannotServe is from sysexits(3).
const (
	exitOK          = 0
	exitCannotServe = 69
	exitInUse       = int(syscall.EADDRINUSE)
)

type options struct {
	help, version, debug, nofork bool

	host, port       string
	rate, sourceRate int
}

func flags(o *options) *pflag.FlagSet {
	fs := pflag.NewFlagSet("pidstatd", pflag.ContinueOnError)
	fs.SortFlags = false
	fs.StringVar(&o.port, "port", "", "UDP `port` to serve on: a number or the name of a service (default: the service pidstatd, or else 1752)")
	fs.StringVar(&o.host, "host", "", "`address` to serve on (default: all addresses of this host, IPv4 and IPv6)")
	fs.BoolVar(&o.nofork, "nofork", false, "stay in the foreground, for example under systemd")
	fs.BoolVar(&o.debug, "debug", false, "stay in the foreground, and print the counters once a second")
	fs.IntVar(&o.sourceRate, "source-rate", pidprobe.DefaultSourceRate, "largest `number` of questions per second that are accepted from one address; -1 means no limit")
	fs.IntVar(&o.rate, "rate", pidprobe.DefaultRate, "largest `number` of questions per second that are accepted in total; -1 means no limit")
	fs.BoolVar(&o.version, "version", false, "print the version")
	fs.BoolVar(&o.help, "help", false, "print this text")
	getopt.Original(fs, "help", "version", "debug", "port", "nofork")
	return fs
}

const helpHead = `pidstatd - tell other hosts which processes of this host exist

Usage: pidstatd [OPTION]...

pidstatd runs in the background, and answers questions over UDP. They come from
pidstat, pidwatch, lockerd and programs that use IPC::PidStat. It answers every
host that can reach its port. It needs no privileges. If a lockerd on this host
serves other hosts, you do not need pidstatd, because lockerd answers too.

Options:
`

const helpTail = `
SIGTERM and SIGINT end pidstatd. In the foreground, SIGHUP ends it too. In the
background, it logs to syslog. Options can be shortened, and can begin with one
dash.

Exit status:
   0  pidstatd serves in the background; or, in the foreground, SIGTERM or
      SIGINT ended it
  64  wrong usage
  69  pidstatd cannot serve on that address
  70  internal error
  98  the port is in use

Examples:
  pidstatd                              serve in the background
  pidstatd --nofork                     serve in the foreground
  pidstatd --host 10.0.0.7 --port 7777  serve on one address, and another port
`

func main() { os.Exit(run(os.Args[1:], os.Stdout, os.Stderr)) }

func run(args []string, stdout, stderr io.Writer) int {
	var o options
	fs := flags(&o)
	words, err := getopt.Parse(fs, args, true)
	switch {
	case err != nil:
		return misuse(stderr, "%w", err)
	case o.help:
		fmt.Fprint(stdout, helpHead, flaghelp.Text(fs, 80), helpTail)
		return exitOK
	case o.version:
		fmt.Fprintf(stdout, "Version: %s\n", product.Version)
		return exitOK
	case len(words) > 0:
		return misuse(stderr, "%q is not an option", words[0])
	}
	ctx, cancel := signal.NotifyContext(context.Background(), syscall.SIGTERM, syscall.SIGINT)
	defer cancel()
	if parent, ok := detached(); ok {
		return o.serveDetached(ctx, parent)
	}
	port, err := pidprobe.Port(ctx, o.port)
	if err != nil {
		return misuse(stderr, "--port: %v", err)
	}
	conn, err := pidprobe.Listen(ctx, o.host, port)
	if err != nil {
		return complain(stderr, err)
	}
	defer conn.Close()
	if o.nofork || o.debug {
		s, err := o.newServer(conn)
		if err != nil {
			fmt.Fprintln(stderr, "pidstatd:", err)
			return getopt.ExitInternal
		}
		return o.serve(ctx, s, log.New(stderr, "pidstatd: ", 0), func() {})
	}
	if err := detach(conn, args); err != nil {
		return complain(stderr, fmt.Errorf("cannot start the background process: %w", err))
	}
	return exitOK
}

func (o *options) newServer(conn *net.UDPConn) (*pidprobe.Server, error) {
	return pidprobe.NewServer(conn, pidprobe.ServerConfig{Name: client.FQDN(), Rate: o.rate, SourceRate: o.sourceRate})
}

// serve answers until the context ends. It calls ready when it has begun.
func (o *options) serve(ctx context.Context, s *pidprobe.Server, log *log.Logger, ready func()) int {
	// It is safe to call ready before Serve: early questions wait in the socket's buffer.
	log.Printf("serving on %v", s.Addr())
	ready()
	ctx, cancel := context.WithCancel(ctx)
	var logging sync.WaitGroup
	logging.Go(func() { o.logCounters(ctx, s, log) })
	err := s.Serve(ctx)
	cancel()
	logging.Wait()
	if err != nil {
		log.Print(err)
		return getopt.ExitInternal
	}
	log.Printf("stopped")
	return exitOK
}

// logCounters logs the server's counters when they have changed. With --debug it logs all of
// them, once a second. Otherwise it logs only how many questions were over the limits, once a
// minute.
func (o *options) logCounters(ctx context.Context, s *pidprobe.Server, log *log.Logger) {
	every := time.Minute
	if o.debug {
		every = time.Second
	}
	tick := time.NewTicker(every)
	defer tick.Stop()
	var last pidprobe.Stats
	for {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		now := s.Stats()
		switch {
		case o.debug && now != last:
			log.Printf("%d datagrams received, %d answered, %d invalid, %d over the limits, %d death notices sent",
				now.Asked, now.Answered, now.Refused, now.Limited, now.Pushed)
		case !o.debug && now.Limited != last.Limited:
			log.Printf("%d questions got no answer in the last %v, because they were over the limits (--rate, --source-rate)", now.Limited-last.Limited, every)
		}
		last = now
	}
}

func misuse(w io.Writer, format string, args ...any) int {
	fmt.Fprintf(w, "%%Error: %v\n", suggest.Or(fmt.Errorf(format, args...), ", see pidstatd --help"))
	return getopt.ExitUsage
}

// complain prints why pidstatd cannot serve, in one line.
func complain(w io.Writer, err error) int {
	line := strings.ReplaceAll(err.Error(), "\n", "; ")
	if errors.Is(err, syscall.EADDRINUSE) {
		fmt.Fprintf(w, "pidstatd: %s (another pidstatd or a lockerd uses this port; to free it, start lockerd with --pidstat-port 0)\n", line)
		return exitInUse
	}
	fmt.Fprintf(w, "pidstatd: %s\n", line)
	return exitCannotServe
}
