package tie

import (
	"errors"
	"io"
	"strings"
	"testing"
	"time"
)

func TestVerdicts(t *testing.T) {
	pings, gone := Holder{Connected: true, Quiet: time.Second}, Holder{Quiet: time.Minute}
	quiet := Holder{Connected: true, Quiet: pingPatience + time.Second}
	closed := func(c Cover, ago time.Duration) Observation { return Observation{Closed: c, ClosedAgo: ago} }
	for _, c := range []struct {
		name   string
		a, b   Observation // of two servers
		holder Holder
		want   Verdict
	}{
		{name: "no ties", holder: pings, want: Unknown},
		{name: "cut off for long", holder: gone, want: Unknown},
		{name: "runs", a: Observation{Open: Whole}, b: Observation{Open: Partial}, holder: pings, want: Tied},
		{name: "stopped", a: Observation{Open: Whole}, holder: Holder{Connected: true, Quiet: time.Hour}, want: Tied},
		{name: "moves to another server", a: Observation{Open: Whole}, holder: Holder{Quiet: time.Second}, want: Tied},
		{name: "a child lacks all ties", a: Observation{Open: Partial}, holder: pings, want: Unknown},
		{name: "killed", a: closed(Whole, 0), want: Ended},
		{name: "killed, and its node has not noticed", a: closed(Whole, pingPatience), holder: quiet, want: Ended},
		{name: "has closed its ties between two pings", a: closed(Whole, 0), holder: pings, want: Unknown},
		{name: "has closed its ties during a rest", a: closed(Whole, 11*time.Second), holder: Holder{Connected: true, Quiet: 12 * time.Second}, want: Unknown},
		{name: "killed with its child", a: closed(Partial, time.Minute), b: closed(Whole, 0), holder: gone, want: Ended},
		{name: "killed before its child", a: closed(Partial, time.Minute), b: Observation{Open: Whole}, holder: gone, want: Deserted},
		{name: "killed, and a child may live", a: closed(Partial, time.Minute), holder: gone, want: Deserted},
		{name: "a child has closed one copy", a: closed(Whole, time.Minute), b: Observation{Open: Whole}, holder: gone, want: Deserted},
		{name: "has spoken since the close", a: closed(Whole, time.Minute), holder: pings, want: Unknown},
		{name: "has spoken between two closes", a: closed(Whole, time.Minute), b: closed(Whole, pingPatience), holder: quiet, want: Ended},
	} {
		if got := Judge(c.a.And(c.b), c.holder); got != c.want || c.a.And(c.b) != c.b.And(c.a) {
			t.Errorf("%s: got the verdict %d, want %d", c.name, got, c.want)
		}
	}
}

func FuzzWire(f *testing.F) {
	for _, seed := range []string{"whole\r\npartial\n\n", "whole\npart", "PING\n", "proto 2 n\ntied yes\n", "version 1\n", strings.Repeat("0a", 16)} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, input string) {
		err := Follow(strings.NewReader(input), func(Cover) {})
		rest := strings.NewReplacer(lineWhole, "", linePartial, "").Replace(input)
		if errors.Is(err, io.EOF) && (strings.TrimSpace(rest) != "" || input != "" && !strings.HasSuffix(input, "\n")) {
			t.Errorf("%q counts as an orderly end", input)
		}
		answer, _ := readAnswer(strings.NewReader(input))
		if answer == Accepted && !strings.Contains(input, string(Accepted)) {
			t.Errorf("%q counts as acceptance", input)
		}
		if _, ok := ParseSecret(input); ok && len(input) != 32 {
			t.Errorf("%q counts as a secret", input)
		}
		_ = new(Key).UnmarshalText([]byte(input))
	})
}
