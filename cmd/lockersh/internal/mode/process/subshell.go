package process

import (
	"fmt"
	"slices"
	"strings"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/query"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/rules/birth"
	"github.com/lockerd/lockerd/internal/rules/ident"
	"github.com/lockerd/lockerd/pidprobe"
)

// This file tells parallel subshells apart, so that they exclude each other.

// In a subshell, $$ is still the pid of the main shell. So parallel subshells that run
// "lockersh --for $$" all name one process, although each wants the lock for itself.
//
// The subshell cannot simply become the holder: in out=$(lockersh --for $$ 2>&1), it ends at once.
// So the hold still ends with the main shell, and the name of its owner records which subshell took
// it. The hold belongs to that subshell, and passes to the parent shell when the subshell ends.
//
// A subshell that asks for the lock of its parent shell gets the parent's hold if the parent does nothing but wait for
// this subshell.

// lineage is the process of --for, followed by its subshells down to the one that called lockersh.
type lineage []pidprobe.Process

// caller returns the pid of the innermost shell.
func (l lineage) caller() int32 { return l[len(l)-1].PID }

func (l lineage) has(pid int32) bool {
	return slices.ContainsFunc(l, func(p pidprobe.Process) bool { return p.PID == pid })
}

// owner returns the name under which the caller takes locks. It is the usual HOST_PID_USER, with
// +PID.START after HOST for each subshell. Access rules still find the user in such a name.
func (l lineage) owner() string {
	host := locker.FQDN()
	rest := strings.TrimPrefix(locker.DefaultUser(int(l[0].PID)), host)
	for _, p := range l[1:] {
		host += ident.SubshellMark(p.PID, p.Start)
	}
	return host + rest
}

// parseLineage is the inverse of lineage.owner. It returns nil unless the owner is this user with
// the process pid on this host.
func parseLineage(owner string, pid int32) lineage {
	l := lineage{{PID: pid}}
	marks, _, _ := strings.Cut(strings.TrimPrefix(owner, locker.FQDN()), "_")
	for _, p := range ident.Subshells(marks) {
		l = append(l, pidprobe.Process{PID: p.PID, Start: p.Start})
	}
	// If USER is not set, IPC::Locker leaves the user out.
	if owner != l.owner() && owner != fmt.Sprintf("%s_%d_", locker.FQDN(), pid) {
		return nil
	}
	return l
}

// shellHold is a hold of this user on this host.
type shellHold struct {
	locker.HoldInfo
	shell int32 // the process or subshell to which the hold belongs now
}

// shellHolds selects the holds of this user and host that have one of the locks. Containers with one host name
// often have the same pids too, so the owner's name alone is not enough.
func shellHolds(all []locker.HoldInfo, locks []string) (holds []shellHold) {
	here := pidprobe.Here()
	for _, h := range all {
		if h.Suspended != nil || len(query.Without(h.Locks, locks)) == len(h.Locks) {
			continue
		}
		born := birth.Parse(h.Birth)
		if born.Outside(here) || born.Start != 0 && pidprobe.Check(pidprobe.Process{PID: h.PID, Start: born.Start}) == pidprobe.Dead {
			continue
		}
		l := parseLineage(h.Owner, h.PID)
		for len(l) > 1 && pidprobe.Check(l[len(l)-1]) == pidprobe.Dead {
			l = l[:len(l)-1]
		}
		if l != nil {
			holds = append(holds, shellHold{h, l.caller()})
		}
	}
	return holds
}
