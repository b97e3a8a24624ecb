package call

import (
	"cmp"
	"crypto/rand"
	"encoding/hex"
	"fmt"
	"strconv"
	"strings"

	"github.com/lockerd/lockerd/cmd/internal/ticket"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/nested"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/outlet"
	"github.com/lockerd/lockerd/freezer/checkpoint/fencefile"
	"github.com/lockerd/lockerd/internal/holding/batch"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/job"
	"github.com/lockerd/lockerd/transport"
)

// This file builds the environment variables that tell a command of its lock, such as LOCKER_FENCE and LOCKER_SLOTS.

// poolVariable returns the variable that has the job's slots of one pool.
func poolVariable(lock string) string {
	return slotsVariable + "_" + strings.Map(func(r rune) rune {
		if r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' || r >= '0' && r <= '9' {
			return r
		}
		return '_'
	}, lock)
}

// slotVariables returns the changes to the environment for the slots of a grant. If two pools would have
// the same variable, it is unset: the numbers of one must not pass for those of the other.
func slotVariables(g locker.Grant) (changes []string) {
	var parts []string
	index := make(map[string]int)
	for _, name := range g.Locks {
		numbers, variable := transport.JoinSlots(g.SlotsOf(name), 1), poolVariable(name)
		if numbers == "" {
			continue
		}
		parts = append(parts, numbers)
		if i, taken := index[variable]; taken {
			fmt.Fprintf(outlet.Stderr(), "lockersh: %s is not set, because it would stand for two pools; use %s\n", variable, slotsVariable)
			changes[i] = variable
			continue
		}
		index[variable] = len(changes)
		changes = append(changes, variable+"="+numbers)
	}
	if parts == nil {
		return nil
	}
	return append(changes, slotsVariable+"="+strings.Join(parts, ":"))
}

// JobFence returns the fence that the command sees. A store accepts only the highest fence, so all
// guests use that of their outermost parent.
func (s *Call) JobFence(own uint64) uint64 { return cmp.Or(s.CommonFence, own) }

// ticketVariables returns the changes to the environment for --guests. A guest that takes a part has a
// ticket of its own, and any other guest passes on the one that it has got.
func (s *Call) ticketVariables(l *locker.Locker) []string {
	if !s.Opt.Guests {
		return nil
	}
	return []string{ticket.Variable + "=" + cmp.Or(l.Ticket(), s.Request.Ticket)}
}

// NewID returns a new mark (see job.Mark) for one hold. All processes of the command have it in
// their environment.
func NewID() string {
	var id [16]byte
	rand.Read(id[:])
	return hex.EncodeToString(id[:])
}

// Environment returns the variables that describe the lock to the command, as changes to our own
// environment. The parameter pid is the process of the hold.
func (s *Call) Environment(l *locker.Locker, id string, pid int) []string {
	changes := append(s.GrantVariables(l.Grant()), nested.Variable+"="+s.holdsValue(l, pid), job.Mark(id))
	changes = append(changes, s.ticketVariables(l)...)
	if s.Restores() {
		changes = append(changes, fencefile.Variable+"="+batch.FencePath(s.Opt.Batch.Lock))
	}
	return changes
}

// LockVariables returns LOCKER_LOCK, LOCKER_FENCE and any slots as changes to the environment. If there is
// no fence, the second change is the name without "=". Such a change unsets the variable.
func LockVariables(g locker.Grant) []string {
	changes := []string{"LOCKER_LOCK=" + strings.Join(g.Locks, ":"), "LOCKER_FENCE"}
	if g.Fence != 0 {
		changes[1] += "=" + strconv.FormatUint(g.Fence, 10)
	}
	return append(changes, slotVariables(g)...)
}

// WriteFence writes the fence to a descriptor that the command inherits. It uses no os.File,
// because an os.File closes its descriptor when it is garbage collected.
func WriteFence(fd int, fence uint64) error {
	if fd < 0 {
		return nil
	}
	err := outlet.WriteAll(fd, fmt.Appendln(nil, fence))
	if err != nil {
		return fmt.Errorf("cannot write the fence to descriptor %d: %w", fd, err)
	}
	return nil
}

// GrantVariables is LockVariables for a request of this lockersh. A lock without slots leaves
// LOCKER_SLOTS alone, so that a job keeps its GPUs inside a second lock. But slots that were granted
// before format 6 have no numbers, and those of an outer hold must not pass for them.
//
// A job that takes a whole pool, as with a plain --lock gpu, gets the slot numbers in LOCKER_SLOTS only if the pool's count
// was stored before the grant. A lockersh inside another job keeps the outer job's LOCKER_SLOTS_NAME for all pools that it
// does not take itself.
func (s *Call) GrantVariables(g locker.Grant) []string {
	g.Fence = s.JobFence(g.Fence)
	if s.Request.Slots > 0 && len(g.Slots) == 0 {
		return append(LockVariables(g), slotsVariable)
	}
	return LockVariables(g)
}

const slotsVariable = "LOCKER_SLOTS"
