package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/spf13/cobra"

	"github.com/lockerd/lockerd/client/admin"
	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/fact"
	"github.com/lockerd/lockerd/internal/settings/explain"
	"github.com/lockerd/lockerd/internal/settings/timespan"
	"github.com/lockerd/lockerd/transport"
)

// maxAdvice is the number of lines of advice below a table.
const maxAdvice = 5

func (p *program) hostsCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "hosts",
		Short: "List the hosts with their state, last contact and holds",
		Args:  cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			p.findAdminSocket(cmd, sameNode) // the admin socket also counts the locks that lock rules hide
			_, err := show(cmd, p, (*admin.Client).Hosts, p.printHosts)
			return err
		},
	}
}

func (p *program) printHosts(list []api.Host) {
	var advice []string
	w := p.columns()
	fmt.Fprintln(w, "HOST\tBOOT\tSTATE\tLAST CONTACT\tHOLDS\tWAITERS")
	for _, h := range list {
		contact := "-"
		switch h.State {
		case api.HostConnected, api.HostPolled:
			contact = "now"
		case api.HostSilent:
			contact = duration(max(time.Now().UnixMilli()-h.Heard, 0)) + " ago"
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%d\t%d\n", plain(h.Name), orDash(h.Boot), plain(h.State), contact, h.Holds, h.Waiters)
		if h.Holds > 0 && (h.State == api.HostSilent || h.State == api.HostUnwatched) {
			advice = append(advice, explain.HostWait(h))
		}
	}
	w.Flush()
	p.printAdvice(advice)
}

// waitingFor says what a command that has ended a hold waits for.
func waitingFor(h api.Hold) string {
	return "waiting for " + names(h.Locks) + ": " + explain.Wait(h)
}

// printDoubts says what to do about the holds that may have outlived their jobs.
func (p *program) printDoubts(holds []api.Hold) {
	var advice []string
	for _, h := range holds {
		if explain.Stuck(h) && len(advice) <= maxAdvice {
			line := explain.Doubt(h).String()
			if !explain.Silent(h) {
				line = plain(h.Lock) + ": " + line
			}
			if !slices.Contains(advice, line) {
				advice = append(advice, line)
			}
		}
	}
	p.printAdvice(advice)
}

func (p *program) printAdvice(lines []string) {
	if len(lines) > maxAdvice {
		lines = append(lines[:maxAdvice], "and more")
	}
	if len(lines) > 0 {
		fmt.Fprintf(p.out, "\n%s\n", strings.Join(lines, "\n"))
	}
}

// onHost keeps the holds and waiters of one host and its containers.
func onHost(t api.Locks, host string) api.Locks {
	means := func(name string) bool { return schema.MeansHost(strings.TrimSpace(host), transport.FromUTF8(name)) }
	t.Holds = slices.DeleteFunc(t.Holds, func(h api.Hold) bool { return !means(h.Host) && !means(h.On) || h.Suspended != nil })
	t.Waiters = slices.DeleteFunc(t.Waiters, func(w api.Waiter) bool { return !means(w.Host) && !means(w.On) })
	return t
}

// If several boots have the same host name, lockctl forget without --boot takes the silent ones.
func (p *program) forgetCommand() *cobra.Command {
	var req api.ForgetRequest
	var silentFor string
	c := &cobra.Command{
		Use:   "forget [HOST]",
		Short: "Free all locks of a host that is down",
		Long: `forget says that this boot of HOST is over. It ends the host's holds, waiters and drain, and lists them. It
refuses a host that still answers. It waits until jobs with --failover must have paused. For pidwatch, the host's processes have ended.
With --silent-for, it forgets all hosts that have been silent for that time.

Make sure that the host is down. If it is only cut off, its pinned jobs and those without --failover
run beside the next ones until it returns. lockersh then ends them.`,
		Example: `  lockctl forget n7 --dry-run
  lockctl forget n7
  lockctl forget --silent-for 1d`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			if cmd.Flags().Changed("silent-for") {
				req.SilentFor, err = readSilentFor(silentFor, len(args) > 0 || req.Boot != "")
			} else {
				req.Host, err = hostToForget(args)
			}
			if err != nil {
				return err
			}
			p.findAdminSocket(cmd, sameCluster)
			t, err := show(cmd, p, p.forget(req), func(t api.Locks) { p.printForgotten(t, req) })
			if err == nil && req.Host != "" && forgetsNothing(t) {
				err = fmt.Errorf("%w: %s has no holds and no waiters: see lockctl hosts", errRefused, strings.TrimSpace(plain(req.Host+" "+req.Boot)))
			}
			return err
		},
	}
	c.Flags().StringVar(&silentFor, "silent-for", "", "forget all hosts that have been silent for this `time`, such as 1d")
	c.Flags().BoolVar(&req.DryRun, "dry-run", false, "only show what would be freed")
	c.Flags().BoolVar(&req.Now, "now", false, "do not wait until jobs with --failover must have paused")
	c.Flags().StringVar(&req.Boot, "boot", "", "the `boot` that is over, as lockctl hosts shows it, if several have this name")
	return c
}

func hostToForget(args []string) (string, error) {
	if len(args) == 0 {
		return "", errors.New("forget takes the name of one host, or --silent-for TIME")
	}
	host := transport.ToUTF8(strings.TrimSpace(args[0]))
	if host == "" {
		return "", errors.New("the name of the host is empty")
	}
	return host, nil
}

// readSilentFor returns milliseconds. It wants a unit, because 1 for a day would forget hosts after a second.
func readSilentFor(text string, named bool) (int64, error) {
	d, err := timespan.Parse(text)
	switch {
	case named:
		return 0, errors.New("--silent-for means all such hosts: leave out the host's name and --boot")
	case err != nil || d < time.Second || !strings.ContainsFunc(text, unicode.IsLetter):
		return 0, fmt.Errorf("--silent-for wants a time of at least 1s with a unit, such as 12h or 1d, not %q", text)
	}
	return d.Milliseconds(), nil
}

func forgetsNothing(t api.Locks) bool { return len(t.Holds)+len(t.Waiters)+len(t.Drains)+t.Boots == 0 }

// forget is like admin.Client.Forget, but announces its wait.
func (p *program) forget(req api.ForgetRequest) question[api.Locks] {
	return func(c *admin.Client, ctx context.Context) (api.Locks, error) {
		t, err := c.BeginForget(ctx, req)
		if err != nil || req.DryRun {
			return t, err
		}
		var last api.Hold
		var longest int64
		for _, h := range t.Holds {
			if h.Ending != nil && h.Ending.Left > longest {
				last, longest = h, h.Ending.Left
			}
		}
		if longest > 0 {
			fmt.Fprintf(p.errs, "lockctl: %s; if %s is certainly down, use --now\n", waitingFor(last), plain(cmp.Or(req.Host, last.Host)))
		}
		err = c.AwaitForgotten(ctx, t)
		if err != nil {
			err = fmt.Errorf("%w; they end by themselves within %s", err, duration(longest))
		}
		return t, err
	}
}

func (p *program) printForgotten(t api.Locks, req api.ForgetRequest) {
	if forgetsNothing(t) {
		if req.Host == "" {
			fmt.Fprintf(p.out, "No host has been silent for %s.\n", duration(req.SilentFor))
		}
		return
	}
	w := p.columns()
	gap := ""
	if len(t.Holds)+len(t.Waiters) > 0 {
		gap = "\n"
		fmt.Fprintln(w, "LOCK\tOWNER\tFENCE\tPROCESS\tTIME")
	}
	for _, h := range t.Holds {
		fmt.Fprintf(w, "%s\t%s\t%d\t%s\t%s\n", names(h.Locks), plain(h.Owner), h.Fence, process(h.Host, h.PID), duration(h.GrantedAgo))
	}
	for _, v := range t.Waiters {
		fmt.Fprintf(w, "%s\t%s\twaits\t%s\t%s\n", names(v.Locks), plain(v.Owner), process(v.Host, v.PID), duration(v.Waited))
	}
	w.Flush()
	forgot, undrained := "Forgotten", "No longer drained"
	if req.DryRun {
		forgot, undrained = "Would forget", "Would end the drain of"
	}
	switch {
	case req.Host != "":
		fmt.Fprintf(p.out, "%s%s: %s (holds: %d, waiters: %d)\n", gap, forgot, plain(req.Host), len(t.Holds), len(t.Waiters))
	case len(t.Hosts) > 0:
		fmt.Fprintf(p.out, "%s%s: %s (hosts: %d, holds: %d, waiters: %d)\n", gap, forgot, names(t.Hosts), len(t.Hosts), len(t.Holds), len(t.Waiters))
	}
	if len(t.Drains) > 0 {
		fmt.Fprintf(p.out, "%s: %s\n", undrained, names(t.Drains))
	}
	p.printAdvice(lateWrites(t.Holds))
}

// lateWrites warns of the holds whose host can do harm even after their jobs have ended.
func lateWrites(holds []api.Hold) (lines []string) {
	for _, h := range holds {
		if w := explain.Facts(h).Writes; w.KeepLock() {
			lines = append(lines, fmt.Sprintf("%s: if %s returns, its pending writes to %s can damage the next holder's files: make sure that it is switched off; "+
				"if it is a container, %s",
				names(h.Locks), explain.HostOf(h), plain(cmp.Or(w.Path, fact.UnknownPath)), explain.SyncStep))
		}
	}
	return lines
}
