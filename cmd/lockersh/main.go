// Lockersh runs a command for as long as it holds a lock of the cluster.
package main

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/getopt"
	"github.com/lockerd/lockerd/internal/product"
	"github.com/lockerd/lockerd/job"
	"github.com/lockerd/lockerd/transport"
)

var version = product.Version

// Exit statuses of lockersh itself. If sysexits(3) has a status for a case, lockersh uses it.
const (
	exitUsage       = 64
	exitUnavailable = 69
	exitTempFail    = 75
	exitLost        = 76
	exitSuspended   = 79
	exitInternal    = 70
)

var program = getopt.Program{Name: "lockersh", Version: version, Usage: usage, UsageEnd: usageEnd}

func main() {
	job.AtGate()
	if len(os.Args) > 1 && os.Args[0] == keeperName {
		os.Exit(keeperMain(os.Args[1]))
	}
	os.Exit(run(os.Args[1:]))
}

func run(args []string) int {
	s, err := read(args)
	if err != nil {
		fmt.Fprintf(os.Stderr, "%%Error: %v\n", err)
		return exitUsage
	}
	if s.Asked() {
		return program.Answer(s.Standard, flags(&raw{}))
	}
	if s.verbose {
		s.locker.Verbose = os.Stdout
	} else {
		s.locker.Hooks.Retry = func(delay time.Duration, err error) {
			fmt.Fprintf(os.Stderr, "lockersh: no lock server yet: %v; trying again in %v s\n", err, delay.Round(time.Millisecond).Seconds())
		}
	}
	if s.list {
		l, err := client.New(s.locker)
		if err != nil {
			return failed(exitUsage, misuse{err})
		}
		return list(l, s.json)
	}
	do := hold
	switch {
	case s.process > 0:
		do = lockForProcess
	case s.exec:
		do = runInPlace
	}
	code, err := do(s)
	if err != nil {
		return failed(code, err)
	}
	return code
}

// signalled is the error if a signal has ended the wait for the lock.
type signalled syscall.Signal

func (s signalled) Error() string { return syscall.Signal(s).String() }

// misuse is the error for an invalid command line.
type misuse struct{ error }

// failed prints why lockersh ends, and returns the exit status. The types signalled and misuse
// have their own statuses; for any other error, failed returns its first argument. For a signal
// it prints nothing. After a SIGINT from a terminal, it ends lockersh with SIGINT instead of
// returning.
func failed(code int, err error) int {
	switch err := err.(type) {
	case signalled:
		if syscall.Signal(err) == syscall.SIGINT && job.HasTerminal() {
			job.Interrupt()
		}
		return 128 + int(err)
	case misuse:
		fmt.Fprintf(os.Stderr, "%%Error: %v; see --help\n", err)
		return exitUsage
	}
	fmt.Fprintln(os.Stderr, "lockersh:", err)
	return code
}

// list prints the held locks and their owners.
func list(l *client.Locker, asJSON bool) int {
	ctx := context.Background()
	var err error
	var text strings.Builder
	if asJSON {
		var t client.Table
		if t, err = l.Table(ctx); err == nil {
			text.WriteString(getopt.JSON(t))
		}
	} else {
		var locks []client.Entry
		if locks, err = l.LockList(ctx); err == nil {
			slices.SortFunc(locks, func(a, b client.Entry) int {
				return cmp.Or(cmp.Compare(a.Lock, b.Lock), cmp.Compare(a.Owner, b.Owner))
			})
			for _, e := range locks {
				fmt.Fprintf(&text, "%-20s %s\n", transport.Printable(e.Lock), transport.Printable(e.Owner))
			}
		}
	}
	if err != nil {
		return failed(lockCode(err), err)
	}
	return program.Print(text.String())
}
