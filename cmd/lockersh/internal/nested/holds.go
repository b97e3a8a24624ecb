package nested

import (
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/lockerd/lockerd/internal/holding/outer"
	"github.com/lockerd/lockerd/internal/job"
	"github.com/lockerd/lockerd/transport"
)

// This file reads and writes the environment variable in which a lockersh lists its hold for nested calls.

// Variable lists the holds under which a command runs.
const Variable = outer.Variable

// Hold is the hold of an outer lockersh, whose command has started this lockersh.
type Hold struct {
	transport.Outer
	PID   int // the outer command, or its shepherd
	Mode  string
	Owner string

	Common uint64 // see call.Call.JobFence
	Saved  bool   // the job may be saved to disk, and a connection to the cluster would prevent that

	EndsRest bool // see call.Call.endsRest

	// Only a token carries these fields.
	Token     string
	MoveAfter time.Duration // see locker.Locker.MoveAfter
	Yielding
}

func newOuterHold(h outer.Hold) Hold {
	return Hold{Outer: h.Outer, PID: h.PID, Mode: h.Mode, Owner: h.Owner, Common: h.Common, Saved: h.Saved, EndsRest: h.EndsRest}
}

// Parse reads a value of [Variable].
func Parse(value string) (list []Hold) {
	for _, h := range outer.Current(value) {
		list = append(list, newOuterHold(h))
	}
	return list
}

// Words returns the hold's part of [Variable].
func (h Hold) Words() []string {
	if h.Fence == 0 { // a server of IPC::Locker gives no fences
		return nil
	}
	words := []string{fmt.Sprintf("%v/%d/%s/%s", h.Outer, h.PID, h.Mode, h.Owner)}
	if h.Common != h.Fence {
		words = append(words, fmt.Sprint("common=", h.Common))
	}
	if h.Saved {
		words = append(words, "saved")
	}
	if h.EndsRest {
		words = append(words, "kill-rest")
	}
	return words
}

const Exclusive = "exclusive"

func (h Hold) InSlots() bool { return strings.HasPrefix(h.Mode, "slots") }

// Inherited returns the value of [Variable], for which it may have to ask the ancestors of this process.
var Inherited = sync.OnceValue(func() string { return job.Getenv(Variable) })
