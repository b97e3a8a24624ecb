package fsm

import (
	"errors"
	"reflect"
	"testing"
)

func taggedResult() Result {
	return Result{Code: Cancelled, Slots: []uint32{3}, Takes: []uint32{0, 1}, Behind: true, Tickets: []Ticket{300}}
}

func taggedEvent() Event { return Event{Kind: EventGranted, Slots: []uint32{3}, Takes: []uint32{0, 1}} }

func TestTaggedFieldsReachOtherNodes(t *testing.T) {
	r, _, err := DecodeResult(AppendResult(nil, taggedResult()))
	if err != nil || !reflect.DeepEqual(r, taggedResult()) {
		t.Errorf("got %+v, %v", r, err)
	}
	e, _, err := DecodeEvent(AppendEvent(nil, taggedEvent()))
	if err != nil || !reflect.DeepEqual(e, taggedEvent()) {
		t.Errorf("got %+v, %v", e, err)
	}
}

func TestNoTaggedFieldIsSkipped(t *testing.T) {
	for fields, want := range map[string]error{
		"\x01\x01\x00": nil, "\x7f\x01\x00": ErrNewer, "\x00": ErrCorrupt, "\x01\x00\x00": ErrCorrupt, "\x01\x01": ErrCorrupt,
	} {
		r := reader{b: []byte(fields)}
		r.someTags(new(Acquire).tagged)
		if err := r.end(); !errors.Is(err, want) {
			t.Errorf("%q: got %v, want %v", fields, err, want)
		}
	}
}

func TestFieldsNeedTheLatestFormatOfTheirTags(t *testing.T) {
	for written, want := range map[string]uint64{"": 0, "\x01\x0f": 7, "\x10\x5f": 8, "\x01\xff": 8, "\x60": 9, "\x9f\xff": 9, "\xa0": 10, "\xdf\xff": 10, "\xe0": 11, "\xfe\xff": 11, "\x3f\x50": 8, "\x40": 12, "\x4f\xfe": 12} {
		var list tags
		set := true
		for _, tag := range []byte(written) {
			list.flag(tag, &set)
		}
		if list.format != want {
			t.Errorf("the tags %v need format %d, want %d", []byte(written), list.format, want)
		}
	}
}
