package schema

import "testing"

func TestEarlierFormatsDoWithoutStandbys(t *testing.T) {
	c, err := ForFormat(Acquire{Locks: []string{"a"}, Standby: true}, 11)
	if err != nil || c.(Acquire).Standby {
		t.Errorf("got %+v, %v; want the request without the flag", c, err)
	}
}
