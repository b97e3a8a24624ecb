package schema

import (
	"errors"
	"reflect"
	"testing"
)

func TestFormat6GetsOnlyCommandsThatItKnows(t *testing.T) {
	pin, named := Pin{Turn: 1, Pinned: true}, Process{Boot: "b" + ByName}
	for _, c := range []struct{ sent, want Command }{
		{Renew{Pin: pin, PinnedBy: "sudo"}, Renew{Pin: pin}},
		{Acquire{Process: named, Returned: true}, Acquire{Process: named}},
		{sent: Forget{Wait: true}},
		{sent: NodeReturned{}},
		{sent: Reclaim{}},
	} {
		got, err := ForFormat(c.sent, FormatNotice)
		if !reflect.DeepEqual(got, c.want) || errors.Is(err, ErrFormat) != (c.want == nil) {
			t.Errorf("%+v: got %+v and %v, want %+v", c.sent, got, err, c.want)
		}
	}
}
