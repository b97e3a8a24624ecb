// Package outer reads the holds under which a process runs. lockersh lists them in the environment of its
// command, so that an inner lockersh or a library does not wait for a lock that its own job has.
package outer

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/lockerd/lockerd/transport"
)

// Variable lists the holds, the innermost last. Each is a word FENCE:REQUEST/PID/MODE/OWNER. The words
// "common=FENCE", "saved" and "kill-rest" may follow it.
const Variable = "LOCKER_HOLDS"

// Hold is the hold of an outer lockersh.
type Hold struct {
	transport.Outer
	PID         int // the outer command, or its shepherd
	Mode, Owner string

	Common uint64 // the fence that the job shares with its guests
	Saved  bool   // the job may be saved to disk

	EndsRest bool // the job's other processes are ended if its command is cut short
}

// Parse reads a value of [Variable]. It keeps only the innermost transport.MaxInside holds.
// It skips words that it cannot parse, because a later version of lockersh may have written them.
func Parse(value string) (list []Hold) {
	for word := range strings.SplitSeq(value, " ") {
		if f := strings.SplitN(word, "/", 4); len(f) == 4 {
			id, ok := transport.ParseOuter(f[0])
			if pid, err := strconv.Atoi(f[1]); ok && err == nil {
				list = append(list, Hold{id, pid, f[2], f[3], id.Fence, false, false})
			}
		} else if len(list) > 0 {
			last := &list[len(list)-1]
			last.Saved = last.Saved || word == "saved"
			last.EndsRest = last.EndsRest || word == "kill-rest"
			_, _ = fmt.Sscanf(word, "common=%d", &last.Common) // any other word changes nothing
		}
	}
	return list[max(0, len(list)-transport.MaxInside):]
}
