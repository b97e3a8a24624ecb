package batch

import (
	"strings"
	"testing"
)

func FuzzReport(f *testing.F) {
	f.Add("full\n{\"no_run\":true}", int64(1))
	f.Add(strings.Repeat("é\xff", maxWarning), int64(-1<<63))
	f.Fuzz(func(t *testing.T, text string, saved int64) {
		DecodeReport([]byte(text))
		facts := Facts{Continues: true, Saved: saved}
		datagram := Report{text, facts}.Encode()
		if got := DecodeReport(datagram); got.Facts != facts || len(datagram) > MaxReport {
			t.Errorf("got %+v from %d bytes, want %+v", got.Facts, len(datagram), facts)
		}
	})
}
