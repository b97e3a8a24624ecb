package sitefailover

import (
	"testing"
	"time"
)

func TestTheTimeOfAnOptionReachesTheClient(t *testing.T) {
	for text, want := range map[string]time.Duration{"5m": 5 * time.Minute, "2.5": 2500 * time.Millisecond, "1w": longest, " Off": 0, "false": 0, "0": 0} {
		var option Time
		err := option.Set(text)
		if err != nil {
			t.Fatal(err)
		}
		got, err := Announced(string(Announce([]byte("features why\n"), time.Duration(option))))
		if got != want || err != nil {
			t.Errorf("%q: got %v, %v", text, got, err)
		}
	}
	for _, text := range []string{"", "1s", "8d", "soon"} {
		if new(Time).Set(text) == nil {
			t.Errorf("%q is accepted", text)
		}
	}
}

func FuzzAnnounced(f *testing.F) {
	f.Add("why default_failover_ms=1999")
	f.Fuzz(func(t *testing.T, features string) {
		if d, _ := Announced(features); d != 0 && !InRange(d) {
			t.Errorf("%q gives %v", features, d)
		}
	})
}
