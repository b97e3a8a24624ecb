package main

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"math"
	"net/url"
	"sync/atomic"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/getopt"
	"github.com/spf13/cobra"
)

// maxSilence is how long a stream may be silent before lockctl gives up. Nodes send an empty line
// every 10 s. It is a variable for the tests.
var maxSilence = 35 * time.Second

const (
	silenceChecks = 7       // how often readLines checks for silence within maxSilence
	maxEvent      = 1 << 20 // maximum length of a line, in bytes
)

func (p *program) watchCommand() *cobra.Command {
	var lock string
	c := &cobra.Command{
		Use:   "watch",
		Short: "Print events as they happen",
		Long: `watch prints one line for each new event, until it is interrupted. Events include grants, waits and
releases of locks, and freezes and thaws of orders. With --json, each line is a JSON object.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			p.findAdminSocket(cmd, sameNode) // the admin socket also shows the locks that lock rules hide
			return p.watch(cmd.Context(), lock)
		},
	}
	c.Flags().StringVar(&lock, "lock", "", "print only events of the lock `name`")
	return c
}

func (p *program) watch(ctx context.Context, lock string) error {
	q := url.Values{}
	if lock != "" {
		q.Set("lock", lock)
	}
	stream, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	timer := time.AfterFunc(p.timeout, func() { cancel(fmt.Errorf("timeout after %v", p.timeout)) })
	defer timer.Stop()
	resp, err := p.open(stream, "/v1/events", q, nil)
	if ctx.Err() != nil {
		return nil
	}
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	timer.Stop()
	err = p.readLines(stream, cancel, resp.Body, p.printEvent)
	if ctx.Err() != nil { // interrupted, which is how a user ends a watch
		return nil
	}
	return err
}

// readLines reads the lines that the node sends, and calls f for each line that is not empty. It
// returns the error of f, or the reason why the stream ended. If the node sends nothing for
// maxSilence, readLines calls cancel, which must end the stream.
func (p *program) readLines(ctx context.Context, cancel context.CancelCauseFunc, stream io.Reader, f func(line []byte) error) error {
	lines := bufio.NewScanner(stream)
	lines.Buffer(nil, maxEvent)
	// Two kinds of delay in lockctl itself must not count as silence of the node:
	//   - lockctl may be stopped for a while. So silence is measured in ticks, and not by the clock.
	//     A ticker drops the ticks that were missed, so even a long stop counts as one tick.
	//   - f may block. So while f runs, the counter of ticks is set to the constant busy. From that
	//     far below zero, it never reaches silenceChecks.
	const busy = math.MinInt32
	var checks atomic.Int32 // ticks since the wait for the next line began
	done := make(chan struct{})
	defer close(done)
	go func() {
		tick := time.NewTicker(maxSilence / silenceChecks)
		defer tick.Stop()
		for {
			select {
			case <-done:
				return
			case <-tick.C:
				if checks.Add(1) > silenceChecks {
					cancel(fmt.Errorf("timeout after %v", maxSilence))
					return
				}
			}
		}
	}()
	next := func() bool {
		checks.Store(0)
		defer checks.Store(busy)
		return lines.Scan()
	}
	for next() {
		line := lines.Bytes()
		if len(bytes.TrimSpace(line)) == 0 {
			continue
		}
		var last api.Failure // a node that ends the stream says why in a last line
		if err := p.decode(line, &last); err != nil {
			return err
		}
		if last.Error != "" {
			return fmt.Errorf("%w: %s has ended the stream: %s", errNoAnswer, p.where(), last.Error)
		}
		if err := f(line); err != nil {
			return err
		}
	}
	return p.noAnswer(ctx, cmp.Or(lines.Err(), io.ErrUnexpectedEOF))
}

func (p *program) printEvent(line []byte) error {
	var e api.Event
	if err := p.decode(line, &e); err != nil {
		return err
	}
	if p.json {
		_, err := fmt.Fprintf(p.out, "%s\n", getopt.EscapeJSON(line))
		return err
	}
	now := time.Now().Format("15:04:05.000")
	if e.Order != 0 {
		text := fmt.Sprintf("%s  %-14s  order %d  %s on %s  by %s", now, plain(e.Kind), e.Order, plain(e.Action), names(e.Nodes), plain(e.By))
		if e.Reason != "" {
			text += "  (" + plain(cmp.Or(e.ReasonText, e.Reason)) + ")"
		}
		_, err := fmt.Fprintln(p.out, text)
		return err
	}
	text := fmt.Sprintf("%s  %-10s  %s  %s", now, plain(e.Kind), names(e.Locks), plain(e.Owner))
	if e.Fence != 0 {
		text += fmt.Sprintf("  fence %d", e.Fence)
	}
	if e.Mode != "exclusive" && e.Mode != "" {
		text += "  " + plain(e.Mode)
	}
	if e.Kind == "suspended" {
		text += "  (by " + plain(e.By) + ", job in " + orDash(e.Context) + ")"
	}
	if e.Cause != "" {
		text += "  (" + plain(e.Cause)
		if e.By != "" {
			text += " by " + plain(e.By)
		}
		text += ")"
	}
	_, err := fmt.Fprintln(p.out, text)
	return err
}
