package fsm

import (
	"bytes"
	"errors"
	"reflect"
	"testing"
)

func TestOutputLeavesNoTraceInTheTable(t *testing.T) {
	m := New()
	o := Output{Owner: "o", Locks: []string{"a"}, Fence: 1, Path: "/secret", Ended: true, Size: 6, Tail: "secret"}
	m.Apply(Entry{Proposals: []Proposal{
		{Command: UseFormat{Format: formatOutput}}, {Command: Acquire{Owner: "o", Locks: o.Locks, Extras: Extras{Record: true}}},
	}})
	out := m.Apply(Entry{Proposals: []Proposal{{Command: o}}})
	if !reflect.DeepEqual(out, Outcome{Results: []Result{{}}}) {
		t.Errorf("got %+v, want no effect", out)
	}
	err := m.Snapshot().Encode(func(chunk []byte) error {
		if bytes.Contains(chunk, []byte("secret")) {
			return errors.New("the snapshot has the output")
		}
		return nil
	})
	if err != nil {
		t.Error(err)
	}
	if _, err := ForFormat(o, formatOutput-1); !errors.Is(err, ErrFormat) {
		t.Errorf("an earlier format: got %v, want ErrFormat", err)
	}
}
