package main

import (
	"cmp"
	"fmt"
	"maps"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/lockerd/lockerd/client/admin"
	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cmd/internal/columns"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/settings/explain"
)

func (p *program) statusCommand() *cobra.Command {
	var digest, check bool
	c := &cobra.Command{
		Use:   "status",
		Short: "Say whether the cluster is healthy, and what to do; exit status 1 if the node is not ready",
		Args:  cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			q := (*admin.Client).Status
			switch {
			case digest:
				q = (*admin.Client).StatusWithDigest
			case check:
				q = (*admin.Client).ConfirmedStatus
			}
			s, err := show(cmd, p, q, p.printAnyStatus)
			if err == nil {
				err = p.checkOwnServer(s)
			}
			if err == nil && (!s.Ready || check && !explain.Healthy(s)) {
				err = exitStatus(exitRefused)
			}
			return err
		},
	}
	c.Flags().BoolVar(&check, "check", false, "for monitoring: exit status 1 unless the cluster is healthy")
	c.Flags().BoolVar(&digest, "digest", false, "also hash the whole table, to compare replicas")
	return c
}

// checkOwnServer returns an error if another node has answered in the place of this host's server. On a
// server's host, scripts use the exit status of lockctl status to wait for that server.
func (p *program) checkOwnServer(s api.Status) error {
	if o, err := p.options(); err != nil || len(o.Addrs) > 0 || p.socket != "" || p.where() == admin.DefaultAddr {
		return err
	}
	own, _ := net.InterfaceAddrs() // without them, only the name can match
	for _, v := range s.Servers {
		host, _, _ := net.SplitHostPort(v.Addr)
		here := host == locker.FQDN() || slices.ContainsFunc(own, func(a net.Addr) bool { return strings.HasPrefix(a.String(), host+"/") })
		if here && !v.Reachable {
			return fmt.Errorf("%w from this host's server %s: the status is that of %s", errNoAnswer, plain(v.Addr), plain(s.Name))
		}
	}
	return nil
}

// isOfAnotherHost reports whether a status comes from a node of another host.
func (p *program) isOfAnotherHost(s api.Status) bool {
	host, _ := os.Hostname() // without it, only the address can match
	isLocal := p.socket != "" || p.where() == admin.DefaultAddr
	return !isLocal && s.Host != "" && s.Host != host
}

// printHealth says whether the node is healthy, and what to do if it is not.
func (p *program) printHealth(s api.Status) {
	switch {
	case !s.Ready:
		fmt.Fprintln(p.out, "NOT HEALTHY: this node is not ready.")
	case !explain.Healthy(s):
		fmt.Fprintln(p.out, "NOT HEALTHY: this node serves, but something needs your attention.")
	default:
		fmt.Fprintln(p.out, "Healthy.")
	}
	for _, v := range s.Problems {
		fmt.Fprintf(p.out, "  %s: %s\n    do: %s\n", plain(v.Severity), plain(v.Text), plain(v.Do))
	}
	fmt.Fprintln(p.out)
}

func (p *program) printStatus(s api.Status) {
	p.printHealth(s)
	p.printNode(s)
}

// printAnyStatus is printStatus for a node that the user has not asked for by its name.
func (p *program) printAnyStatus(s api.Status) {
	p.printHealth(s)
	if p.isOfAnotherHost(s) {
		fmt.Fprintf(p.out, "This is the status of %s, which runs on another host. It says nothing about a node of this host.\n\n", plain(s.Name))
	}
	p.printNode(s)
}

func (p *program) printNode(s api.Status) {
	w := p.wideColumns()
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
	if !s.LastBackup.IsZero() {
		row("Backup", "%s", timeAndAge(s.LastBackup))
	}
	if len(s.Outdated) > 0 {
		row("Upgrade", "not complete: %s", plain(strings.Join(s.Outdated, ", ")))
	}
	w.Flush()
	if len(s.Servers) == 0 {
		return
	}
	fmt.Fprintln(p.out)
	w = p.columns()
	fmt.Fprintln(w, "SERVER\tADDRESS\tROLE\tREACHABLE\tLAG")
	for _, v := range s.Servers {
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\n", plain(cmp.Or(v.Name, v.ID)), plain(v.Addr), role(v.Leader, v.Voter), yesNo(v.Reachable), explain.Lag(v.Lag))
	}
	w.Flush()
}

func (p *program) membersCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "members",
		Short: "List the live nodes, and agents that have just become silent",
		Args:  cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			_, err := show(cmd, p, (*admin.Client).Members, p.printMembers)
			return err
		},
	}
}

func (p *program) printMembers(list []api.Member) {
	w := p.columns()
	keyed := slices.ContainsFunc(list, func(m api.Member) bool { return len(m.Keys) > 0 })
	end := func(cell string) { // ends a row; a cluster without keys has no KEYS column
		if keyed {
			fmt.Fprint(w, "\t", cell)
		}
		fmt.Fprintln(w)
	}
	fmt.Fprint(w, "NAME\tROLE\tHOST\tPEERS\tCLIENTS\tVERSION\tREACHABLE")
	end("KEYS")
	for _, m := range list {
		r := "agent"
		if m.Kind != "agent" {
			r = role(m.Leader, m.Voter)
		}
		reachable := "yes"
		if m.Unreachable {
			reachable = "no (silent)"
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\t%s", plain(m.Name), r, orDash(m.Host), orDash(m.Peer), orDash(m.Client), orDash(m.Version), reachable)
		keys := orDash(strings.Join(m.Keys, ","))
		if m.Insecure {
			keys += " (insecure)"
		}
		end(keys)
	}
	w.Flush()
	p.printRotation(list)
	for _, m := range list {
		if m.Note != "" {
			fmt.Fprintf(p.out, "\n%s at %s %s.\n", plain(m.Name), orDash(m.Peer), plain(m.Note))
		}
	}
}

// printRotation shows the progress of a key rotation. For each key, it prints how many nodes have
// the key, and which nodes use it. It prints nothing unless there are several keys.
func (p *program) printRotation(list []api.Member) {
	having, using := make(map[string]int), make(map[string][]string)
	for _, m := range list {
		for i, id := range m.Keys {
			having[id]++
			if i == 0 { // a node uses its first key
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

// plain makes text from a node's JSON safe for a terminal. The text may come from any client, and may
// contain control characters.
func plain(s string) string { return explain.Name(s) }

func names(list []string) string {
	out := make([]string, len(list))
	for i, s := range list {
		out[i] = plain(s)
	}
	return strings.Join(out, " ")
}

func orDash(s string) string { return plain(cmp.Or(s, "-")) }

func process(host string, pid int32) string {
	switch {
	case pid == 0:
		return orDash(host)
	case host == "":
		return strconv.Itoa(int(pid))
	}
	return plain(host) + ":" + strconv.Itoa(int(pid))
}

func duration[T int64 | uint64](ms T) string { return explain.Duration(ms) }

func timeLeft[T int64 | uint64](ms *T) string {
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

func yesNo(b bool) string {
	if b {
		return "yes"
	}
	return "no"
}

// columns returns a table. It fits the terminal, unless the user has given --wide.
func (p *program) columns() *columns.Table {
	if p.wide {
		return p.wideColumns()
	}
	return columns.New(p.out, columns.TerminalWidth(p.out.Writer))
}

// wideColumns returns a table that is never shortened. Use it if the last column contains sentences.
func (p *program) wideColumns() *columns.Table { return columns.New(p.out, 0) }
