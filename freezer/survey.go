package freezer

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/lockerd/lockerd/internal/host/procfs"
)

// Survey lists the processes that would be frozen if this process gave the order now. It
// freezes nothing. The caller needs permission to see the processes, and to write to
// cgroup.freeze of each cgroup in the order.
func Survey(o Order) ([]Process, error) {
	if err := o.Validate(); err != nil {
		return nil, err
	}
	others, err := liveRecords(Dir())
	if err != nil {
		return nil, err
	}
	h := &host{order: &o, requester: os.Getpid(), others: others}
	s, err := newScope(&o, h.requester, h.guards())
	if err != nil {
		return nil, err
	}
	var pids []int32
	if err := s.list(func(some []int32) { pids = append(pids, some...) }); err != nil {
		return nil, err
	}
	inside := map[int32]bool{} // pids of the processes in the cgroups
	for _, t := range o.Targets {
		if t.Kind != KindCgroup {
			continue
		}
		c, err := openCgroup(t.Path, s.excludedPIDs())
		if err != nil {
			return nil, err
		}
		c.release()
		for _, pid := range cgroupPIDs(t.Path) {
			inside[pid] = true
			pids = append(pids, pid)
		}
	}
	slices.Sort(pids)
	var table []tableEntry
	for _, pid := range slices.Compact(pids) {
		if st, err := procfs.Read(int(pid)); err == nil {
			table = append(table, tableEntry{Stat: st})
		}
	}
	found := []Process{}
	for i, marked := range s.markTarget(table, nil) {
		p := &table[i]
		// A cgroup also freezes processes that are already stopped.
		if p.Ended() || !inside[p.PID] && (!marked || s.excludes(&p.Stat) || p.State == 'T' || p.State == 't') {
			continue
		}
		found = append(found, describe(&p.Stat, ""))
	}
	return found, nil
}

// ActionDryRun is a suffix for an action, as in "fsfreeze-dry-run". With the suffix, an
// executor only reports what the action would freeze, and freezes nothing.
const ActionDryRun = "-dry-run"

// maxSurvey limits the list of names in the text of a survey, in bytes. The names that do not
// fit are counted, not listed.
const maxSurvey = 800

// Survey returns a short text that says what an order would freeze on this host now. action
// may end in [ActionDryRun]. Survey fails in most of the cases in which Prepare would fail. But it
// starts no guard, and does not check whether another guard has frozen a cgroup. Nothing is frozen,
// and no hook is run. Survey returns when ctx ends, even if a system call is still blocked.
func (x *Executor) Survey(ctx context.Context, action string, spec []byte) (string, error) {
	var text string
	var err error
	done := make(chan struct{})
	go func() {
		defer close(done)
		text, err = x.survey(strings.TrimSuffix(action, ActionDryRun), spec)
	}()
	select {
	case <-done:
		return text, err
	case <-ctx.Done():
		return "", context.Cause(ctx)
	}
}

func (x *Executor) survey(action string, spec []byte) (text string, err error) {
	o, err := x.parseOrder(action, spec)
	if err != nil {
		return "", err
	}
	if err := x.addExceptions(&o); err != nil {
		return "", err
	}
	var names []string
	one, more := "file system", "file systems"
	if action == ActionFSFreeze {
		found, err := SurveyFS(o)
		if err != nil {
			return "", err
		}
		for i := range found {
			names = append(names, fmt.Sprintf("%s (%s)", OneLine(found[i].Mount), found[i].Type))
		}
	} else {
		found, err := Survey(o)
		if err != nil {
			return "", err
		}
		one, more = "process", "processes"
		for i := range found {
			names = append(names, fmt.Sprintf("%d (%s)", found[i].PID, OneLine(found[i].Name)))
		}
	}
	text = plural(len(names), one, more)
	for i, name := range names {
		switch {
		case i == 0:
			text += ": " + name
		case len(text)+len(name) > maxSurvey:
			return text + fmt.Sprintf(", and %d more", len(names)-i), nil
		default:
			text += ", " + name
		}
	}
	return text, nil
}
