package fsm

import (
	"bytes"
	"errors"
	"reflect"
	"testing"

	"github.com/lockerd/lockerd/fsm/schema"
)

func TestOutputLeavesNoTraceInTheTable(t *testing.T) {
	m := New()
	o := schema.Output{Owner: "o", Locks: []string{"a"}, Fence: 1, Path: "/secret", Ended: true, Size: 6, Tail: "secret"}
	m.Apply(schema.Entry{Proposals: []schema.Proposal{
		{Command: schema.UseFormat{Format: schema.FormatOutput}}, {Command: schema.Acquire{Owner: "o", Locks: o.Locks, Extras: schema.Extras{Record: true}}},
	}})
	out := m.Apply(schema.Entry{Proposals: []schema.Proposal{{Command: o}}})
	if !reflect.DeepEqual(out, schema.Outcome{Results: []schema.Result{{}}}) {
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
	if _, err := schema.ForFormat(o, schema.FormatOutput-1); !errors.Is(err, schema.ErrFormat) {
		t.Errorf("an earlier format: got %v, want ErrFormat", err)
	}
}
