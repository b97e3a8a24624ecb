package fsm

import (
	"cmp"
	"fmt"
)

// Limits of an [Output], in bytes.
const (
	maxOutputPath = 4096
	maxOutputTail = 4096
)

// formatOutput is the first format with [Output].
const formatOutput = 8

// Output says where a run writes its output, and at its end what it has written last. It changes nothing in the
// table: each server copies it from the log to its history. The hold may have ended. It needs format 8.
type Output struct {
	Owner string
	Locks []string
	Fence Fence
	Path  string
	Ended bool // the run is over, so Size and Tail are set
	Size  uint64
	Tail  string
}

func (Output) kind() byte { return kindOutput }

func (o Output) validate() error {
	if len(o.Path) > maxOutputPath || len(o.Tail) > maxOutputTail {
		return fmt.Errorf("an output can have a path of %d bytes, and %d bytes of text", maxOutputPath, maxOutputTail)
	}
	return cmp.Or(checkText("owner", o.Owner, MaxOwner), checkNames(o.Locks))
}
