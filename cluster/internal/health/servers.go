package health

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/votes"
	"github.com/lockerd/lockerd/internal/settings/explain"
	"github.com/lockerd/lockerd/internal/settings/replacing"
)

// oneByOne ends every advice that needs a restart of servers.
const oneByOne = "; restart one server at a time, while all others are reachable"

// Joined says which nodes the addresses of --join lead to.
type Joined struct {
	Known   bool     // every name was looked up, or is known not to exist
	Servers []string // ids of the living servers
	Stale   bool     // some name or address leads to no living node
}

// servers returns the names of the servers for which wanted is true.
func (f *Facts) servers(wanted func(api.ServerStatus) bool) (names []string) {
	for _, s := range f.Servers {
		if wanted(s) {
			names = append(names, cmp.Or(s.Name, s.Addr, s.ID))
		}
	}
	return names
}

func isReachable(s api.ServerStatus) bool { return s.Reachable }
func isVoter(s api.ServerStatus) bool     { return s.Voter }
func isNewcomer(s api.ServerStatus) bool  { return s.Reachable && !s.Voter }

// IsBehind reports whether a server answers, but does not count because it lacks entries of the log.
func IsBehind(s api.ServerStatus) bool { return s.Reachable && s.Lag != nil && s.Lag.Behind }

// missing returns the voters that are not reachable. If this node knows no voter, any server may be one.
func (f *Facts) missing() []string {
	known := slices.ContainsFunc(f.Servers, isVoter)
	return f.servers(func(s api.ServerStatus) bool { return !s.Reachable && (s.Voter || !known) })
}

// votes counts all voters, and the reachable ones.
func (f *Facts) votes() (voters, reachable int) {
	return len(f.servers(isVoter)), len(f.servers(func(s api.ServerStatus) bool { return s.Voter && s.Reachable }))
}

func (f *Facts) checkServers(p *findings) {
	for _, s := range f.Servers {
		name, r := cmp.Or(s.Name, s.ID), f.Reports[s.ID]
		arg := name // for lockctl remove, which refuses a name that several servers have
		if slices.ContainsFunc(f.Servers, func(o api.ServerStatus) bool { return o.Name == name && o.ID != s.ID }) {
			name, arg = fmt.Sprintf("%s (%s)", name, s.ID), s.ID
		}
		if !s.Reachable && f.NoLeader == nil {
			p.add(api.Warning, "server", f.unreachableAdvice(s, arg), "server %s is not reachable", name)
		}
		if IsBehind(s) && !r.DiskHangs {
			p.addBehind(s, name)
		}
		if r.DiskLow && s.ID != f.ID { // checkNode reports this node's disk
			p.add(api.Warning, "disk", makeRoom, "the disk of server %s is nearly full", name)
		}
		if r.DiskHangs && s.ID != f.ID {
			p.add(api.Warning, "disk", checkStorage, "the disk of server %s hangs", name)
		}
		if r.LostFiles && s.ID != f.ID {
			p.add(api.Warning, "disk", saveFirst, "files of server %s were deleted or replaced, so it may lose its data when it stops", name)
		}
		if r.DiskWrite >= slowDisk {
			p.add(api.Warning, "slow-disk", "give its data directory a disk that other programs do not keep busy",
				"server %s needs %v on average to write to its disk", name, r.DiskWrite.Round(time.Millisecond))
		}
		if r.Ahead.Abs() >= clockApart {
			p.add(api.Warning, "clock", "run NTP on both hosts; locks do not depend on clocks, but --once, tokens, logs and restores do",
				"the clock of server %s is %v %s that of %s", name, r.Ahead.Abs().Round(time.Second), map[bool]string{true: "ahead of", false: "behind"}[r.Ahead > 0], f.Name)
		}
	}
}

// checkMesh warns of voters that the leader reaches, but that do not reach each other.
func (f *Facts) checkMesh(p *findings) {
	counts := func(s api.ServerStatus) bool { return s.Voter && s.Reachable }
	for _, from := range f.Servers {
		unreached := f.servers(func(to api.ServerStatus) bool { return counts(to) && slices.Contains(f.Unreached[from.ID], to.ID) })
		if counts(from) && len(unreached) > 0 {
			p.add(api.Warning, "server", "wait, and stop no server, because an election may fail; if this lasts, check the firewall and the routes between their peer ports",
				"server %s cannot reach %s", cmp.Or(from.Name, from.ID), listed(unreached))
		}
	}
}

func (p *findings) addBehind(s api.ServerStatus, name string) {
	severity := api.Notice // every new server begins so
	if s.Voter {
		severity = api.Warning
	}
	p.add(severity, "server", "wait, and stop no other server; if this lasts, read its messages, and check its disk and that large packets reach it (MTU)",
		"server %s has not caught up with the log (lag: %s)", name, explain.Lag(s.Lag))
}

// unreachableAdvice says what to do about the server s, which lockctl remove knows as arg.
func (f *Facts) unreachableAdvice(s api.ServerStatus, arg string) string {
	_, reachable := f.votes()
	newcomers := f.servers(isNewcomer)
	switch {
	case f.ReplaceAfter == 0:
		return "start it; if it is lost for good, run lockctl remove " + arg
	case f.Expect > 0 && reachable >= f.Expect:
		return fmt.Sprintf("wait: enough servers are there, so the leader removes it when it has been silent for %v", f.ReplaceAfter)
	case s.Voter && len(newcomers) > 0:
		return fmt.Sprintf("wait: a new server is there (%s), and replaces it when it has been silent for %v", listed(newcomers), f.ReplaceAfter)
	}
	return fmt.Sprintf("start it, or start a new server, which replaces it when it has been silent for %v", f.ReplaceAfter)
}

// mayLose returns how many of the voters can fail while the others are a majority.
func mayLose(voters int) int { return voters - votes.Majority(voters) }

// checkVotes warns unless the cluster can lose as many servers as it was set up for.
func (f *Facts) checkVotes(p *findings) {
	voters, reachable := f.votes()
	if f.NoLeader != nil || voters == 0 {
		return
	}
	caughtUp := reachable - len(f.servers(func(s api.ServerStatus) bool { return s.Voter && IsBehind(s) }))
	switch {
	case caughtUp < reachable && caughtUp <= votes.Majority(voters):
		p.add(api.Warning, "server", "stop none of these until the others have caught up",
			"only %d of %d voters have caught up, and every grant needs %d", caughtUp, voters, votes.Majority(voters))
	case reachable < voters && reachable == votes.Majority(voters):
		do := "stop no other server until the missing ones are back or removed"
		if f.ReplaceAfter > 0 {
			do = "stop no other server until the missing ones are back or replaced"
		}
		p.add(api.Warning, "server", do, "only %d of %d voters are reachable: the loss of one more would end the majority", reachable, voters)
	}
	if mayLose(voters) < mayLose(f.Expect) {
		p.add(api.Warning, "server", f.fewVotersAdvice(voters),
			"the cluster has only %d of the %d voters that it was set up for: it can lose %d, not %d", voters, f.Expect, mayLose(voters), mayLose(f.Expect))
	}
	if f.ReplaceAfter > 0 && caughtUp > f.Expect {
		p.add(api.Notice, "server", "run lockctl remove NAME for each server that was replaced, before you stop it; or raise --bootstrap-expect on all servers"+oneByOne,
			"there are %d voters, and --replace-after keeps only %d if some fall silent", voters, f.Expect)
	}
}

func (f *Facts) fewVotersAdvice(voters int) string {
	const add = "stop no server, and start a new server"
	newcomers := f.servers(isNewcomer)
	switch {
	case len(newcomers) > 0:
		return "wait, and stop no server: a new server is there (" + listed(newcomers) + "), and votes when it has caught up"
	case voters < replacing.MinServers: // --replace-after needs more voters, and --bootstrap-expect 1 excludes --join
		return add + "; if the cluster is meant to be smaller, remove --bootstrap-expect and --replace-after on all servers" + oneByOne + "; grants wait during each restart"
	}
	return fmt.Sprintf("%s; if the cluster is meant to be smaller, lower --bootstrap-expect to %d on all servers%s", add, voters, oneByOne)
}

// checkJoin warns before new nodes can no longer find the cluster. A short list that is correct may be
// intended, unless servers are replaced without an operator.
// So the finding is only a notice if all addresses answer, and --replace-after is off. The check does not account for
// load balancers.
func (f *Facts) checkJoin(p *findings) {
	voters, _ := f.votes()
	named := len(f.servers(func(s api.ServerStatus) bool { return s.Reachable && slices.Contains(f.Joined.Servers, s.ID) }))
	canTell := f.Joined.Known && f.NoLeader == nil && voters > 0
	if !canTell || named >= votes.Majority(voters) {
		return
	}
	severity := api.Notice
	if f.Joined.Stale || f.ReplaceAfter > 0 {
		severity = api.Warning
	}
	do := fmt.Sprintf("give these names in DNS the addresses of the living servers (%s); or name those servers in join of lockerd.toml and in servers of client.toml, on all hosts", listed(f.servers(isReachable)))
	p.add(severity, "join", do+oneByOne,
		"join (%s) leads to %d of the living servers, fewer than a majority of the %d voters: when the last is gone, new nodes and clients cannot find the cluster", listed(f.Join), named, voters)
}
