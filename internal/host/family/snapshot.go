package family

import (
	"cmp"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/procfs"
)

// This file asks the kernel about process groups, and about the order in which processes have begun.

// A Moment divides the processes of this host into earlier and later ones.
type Moment struct {
	tick    uint64 // as in procfs.Stat.Start
	lastPID int32  // it decides within the tick
}

// Refreshed returns m until its tick has passed, and then the present moment. Unlike [Now], it reads a file only once in a tick.
func (m Moment) Refreshed() Moment {
	if m.tick == tick() {
		return m
	}
	return Now()
}

// Earlier returns a moment that is about d before m.
func (m Moment) Earlier(d time.Duration) Moment {
	return Moment{tick: m.tick - min(m.tick, uint64(d/procfs.Tick))}
}

func (m Moment) before(other Moment) bool {
	return m.tick < other.tick || m.tick == other.tick && m.lastPID < other.lastPID
}

// precedes reports whether p has begun after m.
func (m Moment) precedes(p procfs.Stat) bool { return m.before(Moment{p.Start, p.PID}) }

func byAge(p, q procfs.Stat) int {
	return cmp.Or(cmp.Compare(p.Start, q.Start), cmp.Compare(p.PID, q.PID))
}

// A Holder is a living process, as it was when it got a lock.
type Holder struct {
	procfs.Stat
	hasCaller bool    // its parent is in its group, as a calling script is
	ancestors []int32 // only these can get its orphans
}

// Find returns false if the process has ended or is hidden, or if its group belongs to an outer pid namespace.
func Find(id ID) (h Holder, ok bool) {
	s, err := procfs.Read(int(id.PID))
	if err != nil || s.Ended() || s.Group == 0 || id.Start != 0 && id.Start != s.Start {
		return h, false
	}
	group, err := unix.Getpgid(int(s.Parent))
	return Holder{s, s.Parent != 0 && err == nil && group == int(s.Group), ancestorsOf(s)}, true
}

const maxAncestors = 32

// ancestorsOf always includes process 1, even if /proc hides the processes below it.
func ancestorsOf(p procfs.Stat) []int32 {
	list := []int32{1}
	for err := error(nil); err == nil && p.Parent > 1 && len(list) < maxAncestors; {
		list = append(list, p.Parent)
		p, err = procfs.Read(int(p.Parent))
	}
	return list
}

// Birth is the moment of a grant whose time is unknown.
func (h Holder) Birth() Moment { return Moment{h.Start, h.PID} }

// A Snapshot is the living processes of some groups. It is never changed.
type Snapshot struct {
	at        Moment // it has all processes that had begun by then
	groups    map[int32]bool
	processes map[int32]procfs.Stat
	byGroup   map[int32][]procfs.Stat
	children  map[int32][]procfs.Stat
	reapers   map[int32]bool // the parents in which orphans have ended up
}

func newSnapshot(at Moment, groups map[int32]bool) *Snapshot {
	return &Snapshot{
		at: at, groups: groups, processes: map[int32]procfs.Stat{}, reapers: map[int32]bool{},
		byGroup: map[int32][]procfs.Stat{}, children: map[int32][]procfs.Stat{},
	}
}

func (s *Snapshot) add(p procfs.Stat) {
	s.processes[p.PID] = p
	s.byGroup[p.Group] = append(s.byGroup[p.Group], p)
	s.children[p.Parent] = append(s.children[p.Parent], p)
}

// Look lists the processes of the groups. It reads no file of any other process but their parents, because such
// a read can wait for that process. It leaves out the processes that /proc hides.
func Look(groups map[int32]bool) (*Snapshot, error) {
	s := newSnapshot(Now(), groups)
	pids, err := procfs.PIDs()
	if err != nil {
		return nil, err
	}
	// Children come first. If one is seen as an orphan, its parent is then seen to have ended.
	for _, pid := range slices.Backward(pids) {
		group, err := unix.Getpgid(pid)
		if err != nil || !groups[int32(group)] {
			continue
		}
		p, err := procfs.Read(pid)
		switch {
		case err == nil && !p.Ended():
			s.add(p)
		case err == unix.EMFILE, err == unix.ENFILE, err == unix.ENOMEM:
			return nil, err
		}
	}
	for parent, children := range s.children {
		s.reapers[parent] = s.isReaper(parent, children[0])
	}
	return s, nil
}

// isReaper tells init and subreapers from the shell that has begun a pipeline.
func (s *Snapshot) isReaper(parent int32, child procfs.Stat) bool {
	if parent == 0 {
		return false
	}
	session, err := unix.Getsid(int(parent))
	if err == nil && session != int(child.Session) {
		return true
	}
	if parent == 1 {
		return !s.isInGroup(parent, child.Group) // otherwise it is the script of a container
	}
	p, err := procfs.Read(int(parent))
	return err == nil && p.Name() == procfs.ShepherdName
}

// mayBeOrphanOf reports whether p is where an orphan of the holder would be.
func (s *Snapshot) mayBeOrphanOf(h Holder, p procfs.Stat) bool {
	return s.reapers[p.Parent] && slices.Contains(h.ancestors, p.Parent) && byAge(h.Stat, p) < 0
}

func (s *Snapshot) isInGroup(pid, group int32) bool { return s.processes[pid].Group == group }

func (s *Snapshot) has(id ID, group int32) bool {
	return s.isInGroup(id.PID, group) && s.processes[id.PID].Start == id.Start
}

// MayHaveChildren reports whether a family that had been followed since the moment could have members.
func (s *Snapshot) MayHaveChildren(h Holder, since Moment) bool {
	return slices.ContainsFunc(s.byGroup[h.Group], func(p procfs.Stat) bool {
		return since.precedes(p) && (p.Parent == h.PID || slices.Contains(h.ancestors, p.Parent) && !s.isInGroup(p.Parent, h.Group))
	})
}
