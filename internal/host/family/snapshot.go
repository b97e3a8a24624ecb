package family

import (
	"cmp"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/procfs"
)

// This file asks the kernel about processes, and about the order in which they have begun.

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

func (m Moment) compare(other Moment) int {
	return cmp.Or(cmp.Compare(m.tick, other.tick), cmp.Compare(m.lastPID, other.lastPID))
}

func (m Moment) before(other Moment) bool { return m.compare(other) < 0 }

func birthOf(p procfs.Stat) Moment { return Moment{p.Start, p.PID} }

// A Holder is a process, as it was when it first asked for a lock. It is never changed.
type Holder struct {
	procfs.Stat

	// Ancestors has the parent first. It always ends with process 1, whose Start is 0 if /proc hides the way to it.
	Ancestors []ID
}

const maxAncestors = 32

// Find returns nil if the process has ended or is hidden. A Start of 0 matches any process with that pid.
func Find(id ID) *Holder {
	p, err := procfs.Read(int(id.PID))
	if err != nil || p.Ended() || id.Start != 0 && id.Start != p.Start {
		return nil
	}
	h := &Holder{Stat: p}
	for p.Parent > 0 && len(h.Ancestors) < maxAncestors-1 {
		parent, err := procfs.Read(int(p.Parent))
		if err != nil {
			h.Ancestors = append(h.Ancestors, ID{PID: p.Parent})
			break
		}
		p, h.Ancestors = parent, append(h.Ancestors, idOf(parent))
	}
	if p.PID != 1 {
		h.Ancestors = append(h.Ancestors, ID{PID: 1})
	}
	return h
}

// HasGroup is false if the holder's process group belongs to an outer pid namespace. Its children cannot be found then.
func (h *Holder) HasGroup() bool { return h.Group != 0 }

func (h *Holder) hasAncestor(pid int32) bool {
	return slices.ContainsFunc(h.Ancestors, func(a ID) bool { return a.PID == pid })
}

// A Snapshot has the living processes that may matter to some claims.
type Snapshot struct {
	processes map[int32]procfs.Stat
	parentOf  map[int32]parentKind // by the pid of the child, because a reaper also has children of its own
}

type parentKind uint8

const (
	trueParent    parentKind = iota // it has begun its children
	reapingParent                   // orphans end up in it
	endedParent                     // it has ended while the snapshot was taken
)

// maxListings bounds the work of one look on a host whose processes end all the time.
const maxListings = 3

// Look takes one snapshot for all claims. It reads only the files of their groups, of the sessions of scripts, and of
// the parents of these, because such a read can wait for its process. It leaves out the processes that /proc hides.
func (pic *Picture) Look(claims []*Claim) (*Snapshot, error) {
	s := &Snapshot{processes: map[int32]procfs.Stat{}, parentOf: map[int32]parentKind{}}
	groups, sessions := map[int32]bool{}, map[int32]bool{} // a session is true if all of it is wanted
	holders := map[ID]procfs.Stat{}
	for _, c := range claims {
		h, known := holders[idOf(c.Holder.Stat)]
		if !known {
			h = c.Holder.Stat
			if p := pic.processes[idOf(h)]; p != nil {
				h = p.Stat
			}
			h = s.addHolder(h)
			holders[idOf(c.Holder.Stat)] = h
		}
		groups[h.Group], sessions[h.Session] = true, sessions[h.Session] || c.IsScript
	}
	// A process that ends between the listing and its turn may have begun another one, which only a further listing has.
	var listed []int
	for range maxListings {
		pids, err := procfs.PIDs()
		if err != nil {
			return nil, err
		}
		slices.Sort(pids)
		hasLost := false
		for _, pid := range slices.Backward(pids) { // the youngest are the most likely to end
			if _, isOld := slices.BinarySearch(listed, pid); isOld {
				continue
			}
			hasEnded, err := s.add(pid, groups, sessions)
			if err != nil {
				return nil, err
			}
			hasLost = hasLost || hasEnded
		}
		if listed = pids; !hasLost {
			break
		}
	}
	s.judgeParents()
	return s, nil
}

// judgeParents asks the kernel once for all children that a parent has in one group.
func (s *Snapshot) judgeParents() {
	type siblings struct{ parent, group int32 }
	kinds := map[siblings]parentKind{}
	for _, p := range s.processes {
		key := siblings{p.Parent, p.Group}
		if _, known := kinds[key]; !known {
			kinds[key] = kindOfParent(p)
		}
		s.parentOf[p.PID] = kinds[key]
	}
}

// AssumeReapers counts each ancestor of a holder that the snapshot lacks as a subreaper, since the kernel does not tell.
// It is for a picture with only this snapshot, which must not miss a child that an older picture has followed.
func (s *Snapshot) AssumeReapers(h *Holder) {
	for _, p := range s.processes {
		_, hasParent := s.processes[p.Parent]
		if !hasParent && h.hasAncestor(p.Parent) {
			s.parentOf[p.PID] = reapingParent
		}
	}
}

// addHolder follows a living holder to its present group, as after setsid(2). It returns the latest that is known.
func (s *Snapshot) addHolder(h procfs.Stat) procfs.Stat {
	p, err := procfs.Read(int(h.PID))
	if err != nil || idOf(p) != idOf(h) || p.Ended() {
		return h
	}
	s.processes[p.PID] = p
	return p
}

// add reads a process if it is wanted.
func (s *Snapshot) add(pid int, groups, sessions map[int32]bool) (hasEnded bool, _ error) {
	session, err := unix.Getsid(pid)
	isWhole, isWanted := sessions[int32(session)]
	if isWanted && !isWhole {
		var group int
		group, err = unix.Getpgid(pid)
		isWanted = groups[int32(group)]
	}
	if _, isHolder := s.processes[int32(pid)]; err != nil || !isWanted || isHolder {
		return err == unix.ESRCH, nil
	}
	p, err := procfs.Read(pid)
	switch {
	case err == unix.EMFILE, err == unix.ENFILE, err == unix.ENOMEM:
		return false, err
	case err != nil, p.Ended():
		return true, nil
	}
	s.processes[p.PID] = p
	return false, nil
}

// kindOfParent tells init and subreapers from the shell that has begun a pipeline.
func kindOfParent(child procfs.Stat) parentKind {
	if child.Parent == 0 {
		return trueParent
	}
	session, err := unix.Getsid(int(child.Parent))
	switch {
	case err == unix.ESRCH:
		return endedParent
	case err == nil && session != int(child.Session):
		return reapingParent
	}
	p, err := procfs.Read(int(child.Parent))
	switch {
	case err == nil && p.Ended(), err == unix.ESRCH, err == unix.ENOENT && unix.Kill(int(child.Parent), 0) == unix.ESRCH:
		return endedParent
	case child.Parent == 1 && (err != nil || p.Group != child.Group): // otherwise it is the script of a container
		return reapingParent
	case err == nil && p.Name() == procfs.ShepherdName:
		return reapingParent
	}
	return trueParent
}
