package fsm

import (
	"cmp"
	"errors"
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
// table: each server copies it from the log to its history. The hold may have ended. It needs format 8. The
// table refuses it if it knows that the run belongs to another User.
type Output struct {
	Owner string
	Locks []string
	Fence Fence
	Path  string
	Ended bool // the run is over, so Size and Tail are set
	Size  uint64
	Tail  string
	User  string `json:",omitempty"` // of the caller, as for an Acquire; dropped below [FormatResults]

	// Key is 0 if the caller has proven its user, and otherwise a hash of the id that it has sent. The history
	// shows the output for the run of a proven user only if Key is 0 or that of the run. It is dropped below format 15.
	Key uint64 `json:",omitempty"`
}

func (o Output) kind() byte {
	if o.Key != 0 {
		return kindOutputKey
	}
	if o.User != "" {
		return kindOutputUser
	}
	return kindOutput
}

func (o *Output) userFields(f *fields) {
	o.fields(f)
	f.text(&o.User, MaxOwner, "user name")
	if f.reads && o.User == "" {
		f.r.fail("an output without its user")
	}
}

func (o *Output) keyFields(f *fields) {
	o.fields(f)
	f.text(&o.User, MaxOwner, "user name")
	numberField(f, &o.Key)
	if f.reads && o.Key == 0 {
		f.r.fail("an output without its key")
	}
}

func (m *Machine) output(o Output) Result {
	user := o.User
	for _, r := range m.Runs(o.Locks[0]) {
		if r.Fence == o.Fence {
			user = r.UserName()
		}
	}
	h := m.Hold(o.Fence)
	if h != nil {
		user = h.UserName()
	}
	if user != o.User {
		return refused("the run with this fence belongs to another user")
	}
	return Result{}
}

func (o Output) validate() error {
	if len(o.Path) > maxOutputPath || len(o.Tail) > maxOutputTail {
		return fmt.Errorf("an output can have a path of %d bytes, and %d bytes of text", maxOutputPath, maxOutputTail)
	}
	if (o.User != "" || o.Key != 0) && len(o.Locks) == 0 {
		return errors.New("an output needs the locks of its run")
	}
	return cmp.Or(checkText("owner", o.Owner, MaxOwner), checkText("user name", o.User, MaxOwner), checkNames(o.Locks))
}
