package freezer

import (
	"time"

	"github.com/lockerd/lockerd/internal/host/procfs"
)

// List returns the freezes of all living guards whose journals are in a directory; "" means
// [Dir]. Report.Processes counts the processes that are stopped now. Report.Running counts the
// processes that got SIGSTOP but are running: either the freeze is partial and they never stopped, or
// another program has continued them. For a guard in another pid namespace, Report.Processes counts
// all processes that got SIGSTOP.
func List(dir string) ([]State, error) {
	if dir == "" {
		dir = Dir()
	}
	found, err := liveRecords(dir)
	if err != nil {
		return nil, err
	}
	states := []State{}
	for i := range found {
		if !found[i].Since.IsZero() { // otherwise the order is only prepared, and nothing is frozen
			s := found[i].state()
			if s.Report.Processes > 0 {
				if err := found[i].count(&s.Report); err != nil {
					return nil, err
				}
			}
			states = append(states, s)
		}
	}
	return states, nil
}

// count sets report.Processes and report.Running from the current states of a journal's
// processes. The journal itself says only which ones got SIGSTOP. If the pids belong to another
// pid namespace, they cannot be checked, and the report stays unchanged.
func (r *record) count(report *Report) error {
	if r.foreign() {
		return nil
	}
	if err := procfs.Check(); err != nil {
		return err
	}
	report.Processes = 0
	for _, e := range r.entries {
		if e.kind != entryPID {
			continue
		}
		st, err := procfs.Read(int(e.pid))
		if err != nil || st.Start != e.start || st.Ended() {
			continue
		}
		if still, state := allHalted(&st); still || state != 'R' && inFrozenCgroup(e.pid) {
			report.Processes++
		} else {
			report.Running++
		}
	}
	return nil
}

// overdueAfter is how long a thaw may take after the deadline before the freeze counts as
// overdue.
const overdueAfter = time.Second

func (r *record) state() State {
	s := State{
		ID: r.ID, Guard: int(r.Guard.pid), Requester: int(r.Requester.pid),
		Targets: r.Targets, Since: r.Since, Left: -1, Lease: r.Lease,
	}
	if r.Until > 0 {
		s.Left = max(r.Until-boottime(), 0)
		if late := boottime() - r.Until; late > overdueAfter {
			s.Overdue = late
		}
	}
	// A freeze is detached if its requester has ended. For a requester in another pid namespace
	// we cannot check that, so we use the order's Detach instead.
	s.Detached = r.Detach
	if !r.foreign() && procfs.Check() == nil {
		s.Detached = !r.Requester.alive()
	}
	for _, e := range r.entries {
		switch e.kind {
		case entryPID:
			s.Report.Processes++
		case entryCgroup:
			s.Report.Cgroups = append(s.Report.Cgroups, e.path)
		case entryFS:
			s.Report.FileSystems = append(s.Report.FileSystems, e.path)
		}
	}
	return s
}
