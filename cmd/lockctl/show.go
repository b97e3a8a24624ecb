package main

import (
	"cmp"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/transport"
)

func (p *program) statusCommand() *cobra.Command {
	var digest bool
	c := &cobra.Command{
		Use:   "status",
		Short: "Show a node, and what it knows of the cluster; exit status 1 if the node is not ready",
		Args:  cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			q := url.Values{}
			if digest {
				q.Set("digest", "1")
			}
			s, err := show(cmd, p, "/v1/status", q, nil, p.printStatus)
			if err == nil && !s.Ready {
				err = exitStatus(exitRefused)
			}
			return err
		},
	}
	c.Flags().BoolVar(&digest, "digest", false, "also hash the whole table, to compare replicas")
	return c
}

func (p *program) printStatus(s api.Status) {
	w := p.columns()
	row := func(name, format string, args ...any) { fmt.Fprintf(w, "%s\t%s\n", name, fmt.Sprintf(format, args...)) }
	row("Node", "%s (%s)", plain(s.Name), s.Role)
	if s.Ready {
		row("Ready", "yes")
	} else {
		row("Ready", "no: %s", plain(s.Reason))
	}
	if s.LeaderID != "" {
		row("Leader", "%s (%s)", plain(cmp.Or(s.Leader, s.LeaderID)), plain(s.LeaderAddr))
	} else {
		row("Leader", "none")
	}
	row("Term", "%d", s.Term)
	if s.Counts != nil {
		row("Log", "committed %d, applied %d", s.Commit, s.Applied)
		row("Table", "%d locks, %d holds, %d waiting", s.Counts.Locks, s.Counts.Holds, s.Counts.Waits)
	}
	if s.Digest != "" {
		row("Digest", "%s at %d", plain(s.Digest), s.Index)
	}
	row("Version", "%s, up %v", plain(s.Version), time.Since(s.Started).Round(time.Second))
	if len(s.Outdated) > 0 {
		row("Upgrade", "not complete: %s", plain(strings.Join(s.Outdated, ", ")))
	}
	w.Flush()
	if len(s.Servers) == 0 {
		return
	}
	fmt.Fprintln(p.out)
	w = p.columns()
	fmt.Fprintln(w, "SERVER\tADDRESS\tROLE\tREACHABLE")
	for _, v := range s.Servers {
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\n", plain(cmp.Or(v.Name, v.ID)), plain(v.Addr), role(v.Leader, v.Voter), yes(v.Reachable))
	}
	w.Flush()
}

func (p *program) membersCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "members",
		Short: "List the live nodes of the cluster",
		Args:  cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			_, err := show(cmd, p, "/v1/members", nil, nil, p.printMembers)
			return err
		},
	}
}

func (p *program) printMembers(list []api.Member) {
	w := p.columns()
	keyed := slices.ContainsFunc(list, func(m api.Member) bool { return len(m.Keys) > 0 })
	end := func(cell string) { // of a row; a cluster without keys has no column for them
		if keyed {
			fmt.Fprint(w, "\t", cell)
		}
		fmt.Fprintln(w)
	}
	fmt.Fprint(w, "NAME\tROLE\tHOST\tPEERS\tCLIENTS\tVERSION")
	end("KEYS")
	for _, m := range list {
		r := "agent"
		if m.Kind != "agent" {
			r = role(m.Leader, m.Voter)
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s", plain(m.Name), r, dash(m.Host), dash(m.Peer), dash(m.Client), dash(m.Version))
		if m.Insecure {
			end(dash(strings.Join(m.Keys, ",")) + " (insecure)")
		} else {
			end(dash(strings.Join(m.Keys, ",")))
		}
	}
	w.Flush()
	p.printRotation(list)
	for _, m := range list {
		if m.Note != "" {
			fmt.Fprintf(p.out, "\n%s at %s %s.\n", plain(m.Name), dash(m.Peer), plain(m.Note))
		}
	}
}

// printRotation says which nodes have and which use each key, if there are several.
func (p *program) printRotation(list []api.Member) {
	having, using := make(map[string]int), make(map[string][]string)
	for _, m := range list {
		for i, id := range m.Keys {
			if having[id]++; i == 0 {
				using[id] = append(using[id], m.Name)
			}
		}
	}
	if len(having) < 2 {
		return
	}
	fmt.Fprintln(p.out)
	for _, id := range slices.Sorted(maps.Keys(having)) {
		fmt.Fprintf(p.out, "Key %s: %d of %d nodes have it; used by %s\n", plain(id), having[id], len(list), cmp.Or(names(using[id]), "none"))
	}
}

func (p *program) locksCommand() *cobra.Command {
	var lock string
	var stale bool
	c := &cobra.Command{
		Use:   "locks",
		Short: "List the locks that are held, and their waiters",
		Args:  cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			q := url.Values{}
			if lock != "" {
				q.Set("lock", lock)
			}
			if stale {
				q.Set("stale", "1")
			}
			p.findAdminSocket(cmd, sameNode) // lock rules may hide locks from others
			_, err := show(cmd, p, "/v1/locks", q, nil, p.printTable)
			return err
		},
	}
	c.Flags().StringVar(&lock, "lock", "", "show only the lock `name`")
	c.Flags().BoolVar(&stale, "stale", false, "show what this node knows, even if that is old because there is no leader")
	return c
}

func (p *program) printTable(t api.Locks) {
	if len(t.Holds) == 0 && len(t.Waiters) == 0 {
		fmt.Fprintln(p.out, "Nothing is held.")
		return
	}
	w := p.columns()
	fmt.Fprintln(w, "LOCK\tOWNER\tFENCE\tMODE\tPROCESS\tHELD\tENDS IN\tWAITING")
	var suspended []api.Hold
	for _, h := range t.Holds {
		mode := h.Mode
		if h.Mode == "slots" {
			mode += " " + strconv.Itoa(int(h.Slots))
		}
		if h.Suspended != nil {
			mode += ", suspended"
			if h.Suspended.Ending {
				mode += " (job ending)"
			}
			suspended = append(suspended, h)
		}
		fmt.Fprintf(w, "%s\t%s\t%d\t%s\t%s\t%s\t%s\t%d\n",
			names(h.Locks), plain(h.Owner), h.Fence, plain(mode), process(h.Host, h.PID), duration(h.GrantedAgo), left(h.Left), h.Waiters)
	}
	w.Flush()
	if len(suspended) > 0 {
		fmt.Fprintln(p.out)
		w = p.columns()
		fmt.Fprintln(w, "SUSPENDED\tFENCE\tBY\tSINCE\tJOB")
		for _, h := range suspended {
			fmt.Fprintf(w, "%s\t%d\t%s\t%s\t%s\n", names(h.Locks), h.Fence, plain(h.Suspended.By), duration(h.Suspended.Ago), dash(h.Suspended.Context))
		}
		w.Flush()
	}
	if len(t.Waiters) == 0 {
		return
	}
	fmt.Fprintln(p.out)
	w = p.columns()
	fmt.Fprintln(w, "WAITS FOR\tOWNER\tPLACE\tMODE\tPROCESS\tWAITED")
	for _, v := range t.Waiters {
		what := names(v.Locks)
		if len(v.Locks) > 1 {
			what = plain(v.Choice) + " of " + what
		}
		place := strconv.Itoa(v.Place)
		if v.Away {
			place += ", passed over" // its node is disconnected
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\n", what, plain(v.Owner), place, plain(v.Mode), process(v.Host, v.PID), duration(v.Waited))
	}
	w.Flush()
}

func (p *program) columns() *columns { return &columns{out: p.out} }

// plain makes text from a node's JSON safe for a terminal. Any user may have written that
// text.
func plain(s string) string { return transport.Printable(transport.FromUTF8(s)) }

func names(list []string) string {
	out := make([]string, len(list))
	for i, s := range list {
		out[i] = plain(s)
	}
	return strings.Join(out, " ")
}

func dash(s string) string { return plain(cmp.Or(s, "-")) }

func process(host string, pid int32) string {
	switch {
	case pid == 0:
		return dash(host)
	case host == "":
		return strconv.Itoa(int(pid))
	}
	return plain(host) + ":" + strconv.Itoa(int(pid))
}

func duration[T int64 | uint64](ms T) string {
	d := time.Duration(ms) * time.Millisecond
	if d >= 10*time.Second {
		return d.Round(time.Second).String()
	}
	return d.Round(10 * time.Millisecond).String()
}

func left[T int64 | uint64](ms *T) string {
	if ms == nil {
		return "-"
	}
	return duration(*ms)
}

func role(leader, voter bool) string {
	switch {
	case leader:
		return "leader"
	case voter:
		return "voter"
	}
	return "no vote"
}

func yes(b bool) string {
	if b {
		return "yes"
	}
	return "no"
}
