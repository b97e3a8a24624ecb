package main

import (
	"context"
	"slices"

	"github.com/spf13/cobra"

	"github.com/lockerd/lockerd/client/admin"
	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cmd/internal/complete"
	"github.com/lockerd/lockerd/transport"
)

// A nameSource asks the cluster for one kind of names. It may use the prefix to get a shorter answer.
// It ignores errors, because a message would garble the line that the user is typing.
type nameSource func(ctx context.Context, c *admin.Client, prefix string) []string

// addCompletions tells cobra which arguments and options are names in the cluster.
func (p *program) addCompletions(root *cobra.Command) {
	locks := p.completion(busyLockNames, poolNames, recentLockNames)
	busy := p.completion(busyLockNames)
	hosts := p.completion(hostNames)
	nodes := p.completion(nodeNames("server", "agent"))
	servers := p.completion(nodeNames("server"))
	arguments := map[string]cobra.CompletionFunc{
		"locks": firstOnly(locks), "why": firstOnly(locks), "runs": firstOnly(locks), "history": firstOnly(locks),
		"jobs": firstOnly(locks), "expect": firstOnly(locks), "logs": firstOnly(locks),
		"usage": firstOnly(locks), "slots": firstOnly(locks), "pause": firstOnly(locks), "reserve": locks,
		"break": busy, "cancel": busy, "unreserve": busy, "resume": firstOnly(p.completion(pausedNames(api.ScopeLock))),
		"forget": firstOnly(hosts), "drain": firstOnly(nodes), "transfer": firstOnly(servers), "remove": firstOnly(servers),
	}
	for _, c := range root.Commands() {
		c.ValidArgsFunction = arguments[c.Name()]
		options := map[string]cobra.CompletionFunc{"lock": locks, "prefix": busy, "host": hosts, "node": commaList(nodes)}
		if c.Name() == "resume" {
			options["node"] = p.completion(pausedNames(api.ScopeHost))
		}
		for name, f := range options {
			_ = c.RegisterFlagCompletionFunc(name, f) // fails if the command has no such option
		}
	}
}

func (p *program) completion(kinds ...nameSource) cobra.CompletionFunc {
	return func(cmd *cobra.Command, args []string, prefix string) ([]string, cobra.ShellCompDirective) {
		ctx, cancel := context.WithTimeout(cmd.Context(), complete.Patience)
		defer cancel()
		cmd.SetContext(ctx)
		err := cmd.Root().PersistentPreRunE(cmd, args) // applies --admin and --local
		if err != nil {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		c, err := p.client()
		if err != nil {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		var sources []complete.Source
		for _, kind := range kinds {
			sources = append(sources, func(ctx context.Context) []string {
				return transport.ListFromUTF8(kind(ctx, c, transport.ToUTF8(prefix)))
			})
		}
		return complete.Names(ctx, prefix, sources...), cobra.ShellCompDirectiveNoFileComp
	}
}

func firstOnly(f cobra.CompletionFunc) cobra.CompletionFunc {
	return func(cmd *cobra.Command, args []string, word string) ([]string, cobra.ShellCompDirective) {
		if len(args) > 0 {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		return f(cmd, args, word)
	}
}

func commaList(f cobra.CompletionFunc) cobra.CompletionFunc {
	return func(cmd *cobra.Command, args []string, word string) ([]string, cobra.ShellCompDirective) {
		finished, last := complete.SplitList(word, ',')
		names, directive := f(cmd, args, last)
		for i := range names {
			names[i] = finished + names[i]
		}
		return names, directive
	}
}

func busyLockNames(ctx context.Context, c *admin.Client, prefix string) (names []string) {
	table, _ := c.Locks(ctx, admin.LockQuery{Prefix: prefix})
	for _, h := range table.Holds {
		names = append(names, h.Locks...)
	}
	for _, w := range table.Waiters {
		names = append(names, w.Locks...)
	}
	return names
}

func poolNames(ctx context.Context, c *admin.Client, _ string) (names []string) {
	pools, _ := c.Slots(ctx)
	for _, pool := range pools {
		names = append(names, pool.Lock)
	}
	return names
}

// recentLockNames reads the first page of the history, because the table has no free locks.
func recentLockNames(ctx context.Context, c *admin.Client, prefix string) (names []string) {
	page, _ := c.History(ctx, admin.HistoryQuery{Prefix: prefix})
	for _, r := range page.Records {
		names = append(names, r.Locks...)
	}
	return names
}

func hostNames(ctx context.Context, c *admin.Client, _ string) (names []string) {
	hosts, _ := c.Hosts(ctx)
	for _, h := range hosts {
		names = append(names, h.Name)
	}
	return names
}

func nodeNames(kinds ...string) nameSource {
	return func(ctx context.Context, c *admin.Client, _ string) (names []string) {
		members, _ := c.Members(ctx)
		for _, m := range members {
			if slices.Contains(kinds, m.Kind) {
				names = append(names, m.Name)
			}
		}
		return names
	}
}

func pausedNames(scope string) nameSource {
	return func(ctx context.Context, c *admin.Client, _ string) (names []string) {
		all, _ := c.Pauses(ctx)
		for _, pause := range all.Pauses {
			if pause.Scope == scope || pause.Scope == api.ScopeSlot && scope == api.ScopeLock && !slices.Contains(names, pause.Name) {
				names = append(names, pause.Name)
			}
		}
		return names
	}
}
