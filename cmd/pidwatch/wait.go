package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"
	"unicode"

	"github.com/spf13/pflag"
	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/internal/rules/ident"
	"github.com/lockerd/lockerd/internal/settings/getopt"
	"github.com/lockerd/lockerd/pidprobe"
	"github.com/lockerd/lockerd/transport"
)

// maxList is the size of the longest list on standard input, in bytes.
const maxList = 8 << 20

// checkMode refuses the options that do not belong to the chosen way of using pidwatch.
func (o *options) checkMode(fs *pflag.FlagSet) error {
	foreign, problem := []string{"any", "timeout"}, "needs --wait"
	if o.wait {
		foreign = []string{"pid", "cd", "signal", "killer", "foreground"}
		problem = "cannot be used with --wait, which takes [HOST:]PID... and runs no command"
	}
	for _, name := range foreign {
		if fs.Changed(name) {
			return misuse("--%s %s", name, problem)
		}
	}
	return nil
}

// runBarrier carries out --wait, and returns the exit status.
func (o *options) runBarrier(ctx context.Context, stdin io.Reader, stdout, stderr io.Writer) int {
	list, err := readProcesses(o.words, stdin, cmp.Or(o.host, "localhost"))
	if err != nil {
		return complain(stderr, usageError{err})
	}
	if o.host == "" {
		err = list.checkMissingHost()
	}
	if err != nil {
		return complain(stderr, usageError{err})
	}
	b := client.Barrier{Processes: list.order, Any: o.any}
	if o.port != "" {
		b.PidstatPort, err = pidprobe.Port(ctx, o.port)
		if err != nil {
			return complain(stderr, misuse("--port: %w", err))
		}
	}
	if o.timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, time.Duration(o.timeout))
		defer cancel()
	}
	ended, err := o.waitAndShow(ctx, b, stderr)
	status, shown := 0, ""
	switch {
	case errors.Is(err, context.DeadlineExceeded) && ctx.Err() != nil:
		fmt.Fprintf(stderr, "pidwatch: timeout after %v: %d of %d processes remain\n", time.Duration(o.timeout), len(list.order)-len(ended), len(list.order))
		status, shown = exitTimeout, list.without(ended)
	case errors.Is(err, pidprobe.ErrNoHost) && o.port == "":
		return complain(stderr, fmt.Errorf("%w; see lockctl hosts; a container's name counts only while its process holds or awaits a lock", err))
	case err != nil:
		return complain(stderr, err)
	case o.any:
		shown = list.typed[ended[0]] + "\n"
	default:
		return 0
	}
	_, err = io.WriteString(stdout, shown)
	if err != nil {
		fmt.Fprintf(stderr, "pidwatch: cannot print the result: %v\n", err)
		return getopt.ExitOutput
	}
	return status
}

// waitAndShow waits, and keeps the user informed.
func (o *options) waitAndShow(ctx context.Context, b client.Barrier, stderr io.Writer) ([]client.Process, error) {
	line := progress{w: stderr, left: len(b.Processes), all: len(b.Processes)}
	debug := func(p client.Process, state string) {
		if o.debug {
			line.erase()
			fmt.Fprintf(stderr, "pidwatch: %v %s\n", p, state)
			line.show()
		}
	}
	b.Alive = func(p client.Process) { debug(p, "is alive") }
	b.Ended = func(p client.Process) {
		debug(p, "has ended")
		line.left--
		line.show()
	}
	b.Doubt = func(p client.Process, reason error) {
		line.erase()
		warn(stderr, p, reason)
		line.show()
	}
	line.show()
	defer line.erase()
	return b.Wait(ctx)
}

// progress is the line that shows how many processes remain.
type progress struct {
	w         io.Writer
	left, all int
	width     int // of the text on the screen
}

func (p *progress) show() { p.replace(fmt.Sprintf("%d of %d processes remain", p.left, p.all), "") }

func (p *progress) erase() { p.replace("", "\r") }

// replace overwrites the line, if pidwatch is the foreground job of a terminal.
func (p *progress) replace(text, end string) {
	f, ok := p.w.(*os.File)
	if !ok {
		return
	}
	group, err := unix.IoctlGetInt(int(f.Fd()), unix.TIOCGPGRP)
	if err == nil && group == unix.Getpgrp() {
		fmt.Fprintf(f, "\r%-*s%s", p.width, text, end)
		p.width = len(text)
	}
}

// processList has each process once, with the name that the user gave it.
type processList struct {
	order []client.Process
	typed map[client.Process]string
}

// readProcesses reads the arguments of --wait. Nothing may be empty, because a failed command that
// should have listed processes must not open the barrier.
func readProcesses(words []string, stdin io.Reader, host string) (*processList, error) {
	if len(words) == 0 {
		return nil, errors.New("--wait needs at least one [HOST:]PID, or - for standard input; is a variable empty?")
	}
	list := &processList{typed: make(map[client.Process]string)}
	for _, text := range words {
		source := "an argument of --wait"
		if text == "-" {
			b, err := io.ReadAll(io.LimitReader(stdin, maxList+1))
			if err != nil {
				return nil, fmt.Errorf("cannot read standard input: %w", err)
			}
			source, text = "standard input", string(b)
		}
		err := list.add(text, host)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", source, err)
		}
	}
	return list, nil
}

// add reads processes that white space or commas separate. A comment begins with #.
func (l *processList) add(text, host string) error {
	switch {
	case len(text) > maxList:
		return fmt.Errorf("the list is longer than %d bytes: give only words of the form [HOST:]PID", maxList)
	case strings.Contains(text, "\x00"):
		return errors.New("the list is binary or UTF-16: save it as plain text")
	}
	separates := func(r rune) bool { return r == ',' || r == '\ufeff' || unicode.IsSpace(r) }
	empty := true
	for line := range strings.Lines(strings.ReplaceAll(text, "\r", "\n")) {
		line, _, _ = strings.Cut(line, "#")
		for word := range strings.FieldsFuncSeq(line, separates) {
			err := l.addOne(word, host)
			if err != nil {
				return err
			}
			empty = false
		}
	}
	if empty {
		return errors.New("the list is empty: give at least one [HOST:]PID")
	}
	return nil
}

func (l *processList) addOne(word, host string) error {
	p, err := client.ParseProcess(word, host)
	switch {
	case err != nil:
		return err
	case strings.LastIndexByte(word, ':') == 0:
		return fmt.Errorf("%s has no host before the colon; is a variable empty?", getopt.Quote(word))
	case l.typed[p] != "":
		return nil
	case len(l.order) == transport.MaxWatches:
		return fmt.Errorf("a barrier can have at most %d processes: divide the list", transport.MaxWatches)
	}
	name, _, _ := strings.Cut(p.Host, "%") // an IPv6 address may have a zone
	if (transport.Watched{Host: name, PID: p.PID}).Validate() != nil || transport.Printable(p.Host) != p.Host {
		return fmt.Errorf("%s is neither a host name nor an address", getopt.Quote(p.Host))
	}
	l.order, l.typed[p] = append(l.order, p), word
	return nil
}

// checkMissingHost refuses a list such as "w1:7 8", which "echo w1:$(pgrep job)" writes. It names the first
// bare pid that follows a process of another host, and does not exist here.
func (l *processList) checkMissingHost() error {
	here, _ := os.Hostname() // without it, only localhost means this host
	host := "localhost"      // the last one that the list has named
	for _, p := range l.order {
		if strings.Contains(l.typed[p], ":") {
			host = p.Host
			continue
		}
		isRemote := !strings.EqualFold(host, "localhost") && !ident.MeansHost(host, here)
		if isRemote && pidprobe.Check(pidprobe.Process{PID: p.PID}) == pidprobe.Dead {
			return fmt.Errorf("a bare pid means this host, which has no process %d; give each pid its host, as in %v or localhost:%[1]d",
				p.PID, client.Process{Host: host, PID: p.PID})
		}
	}
	return nil
}

// without returns a line for each process that is not in ended.
func (l *processList) without(ended []client.Process) string {
	gone := make(map[client.Process]bool, len(ended))
	for _, p := range ended {
		gone[p] = true
	}
	var lines strings.Builder
	for _, p := range l.order {
		if !gone[p] {
			lines.WriteString(l.typed[p] + "\n")
		}
	}
	return lines.String()
}
