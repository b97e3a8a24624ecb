package db

import (
	"slices"
	"strings"
	"testing"
	"time"
)

// A stream may end at any byte. A server with a wrong clock may report any number as the time
// of an event. Such a number must not end the stream, because the checks would then miss all
// later events of this server.
func TestEventStreamsMayEndAnywhere(t *testing.T) {
	const one, two = `{"kind":"granted","fence":1,"at_ms":18446744073699551616}`, `{"kind":"granted","fence":2}`
	tests := map[string]struct {
		stream string
		want   []uint64
		fails  bool
	}{
		"whole":                            {one + "\n\n" + two + "\n", []uint64{1, 2}, false},
		"ends within a line":               {one + "\n" + two[:20], []uint64{1}, false},
		"ends with an error of the server": {one + "\n" + `{"error":"it stops"}` + "\n", []uint64{1}, false},
		"an event with an invalid fence":   {one + "\n" + `{"kind":"granted","fence":-2}` + "\n" + two + "\n", []uint64{1}, true},
		"an event about an order":          {`{"kind":"order-opened","order":1,"nodes":["a"],"at_ms":3}` + "\n" + two + "\n", []uint64{0, 2}, false},
	}
	for name, tt := range tests {
		tail := &Tail{stop: func() {}, live: map[string]bool{}}
		tail.read(strings.NewReader(tt.stream), "n1", func() time.Duration { return time.Second })
		events, err := tail.Stop()
		var got []uint64
		for _, e := range events {
			got = append(got, e.Fence)
		}
		if !slices.Equal(got, tt.want) || (err != nil) != tt.fails {
			t.Errorf("%s: got the fences %v and error %v; want the fences %v (error expected: %v)", name, got, err, tt.want, tt.fails)
		}
	}
}
