package fsm

import (
	"reflect"
	"testing"

	"github.com/lockerd/lockerd/fsm/schema"
)

func taggedResult() schema.Result {
	return schema.Result{Code: schema.Cancelled, Slots: []uint32{3}, Takes: []uint32{0, 1}, Behind: true, QueueNumbers: []schema.QueueNumber{300}}
}

func taggedEvent() schema.Event {
	return schema.Event{Kind: schema.EventGranted, Slots: []uint32{3}, Takes: []uint32{0, 1}}
}

func TestTaggedFieldsReachOtherNodes(t *testing.T) {
	r, _, err := schema.DecodeResult(schema.AppendResult(nil, taggedResult()))
	if err != nil || !reflect.DeepEqual(r, taggedResult()) {
		t.Errorf("got %+v, %v", r, err)
	}
	e, _, err := schema.DecodeEvent(schema.AppendEvent(nil, taggedEvent()))
	if err != nil || !reflect.DeepEqual(e, taggedEvent()) {
		t.Errorf("got %+v, %v", e, err)
	}
}
