package procfs

import (
	"fmt"
	"math"
	"os"
	"strings"
	"testing"
)

func TestParse(t *testing.T) {
	const rest = " 7 8 9 -34816 -1 4194560 1 2 3 4 5 6 7 8 20 0 %d 0 98765 1 2 3\n"
	line := func(head string, threads int) string { return head + fmt.Sprintf(rest, threads) }
	for _, c := range []struct {
		text  string
		name  string
		state byte
		ended bool
	}{
		{line("1234 (sh) S", 1), "sh", 'S', false},
		{line("1234 (a b) c) Z (d) R", 3), "a b) c) Z (d", 'R', false},
		{line("1234 () S) Z", 1), ") S", 'Z', true},
		{line("1234 (x) Z", 2), "x", 'Z', false},
		{line("1234 (x) X", 2), "x", 'X', true},
		{line("1234 (new\nline) T", 1), "new\nline", 'T', false},
		{line("1234 (kworker/u8:0-events) S", 1), "kworker/u8:0-eve", 'S', false},
	} {
		s, err := Parse([]byte(c.text))
		want := Stat{PID: 1234, Parent: 7, Group: 8, Session: 9, Terminal: -34816, State: c.state, Flags: 4194560, Threads: s.Threads, Start: 98765, name: s.name}
		if err != nil || s != want || s.Ended() != c.ended || s.Name() != c.name {
			t.Errorf("%q: got %+v, %v, name %q, ended %v; want %+v, name %q, ended %v", c.text, s, err, s.Name(), s.Ended(), want, c.name, c.ended)
		}
	}
	if s, err := Parse([]byte("1234 (x) R 0 -1 -1 0 -1 4194560 150 0 0 0 0 0 0 0 20 0 0 0 987654 0 0")); err != nil || !s.Ended() {
		t.Errorf("a process that was reaped during the read: got %+v, %v; want an ended one", s, err)
	}
	for _, text := range []string{
		"", "x (sh) S 1", "7 (sh) S 1 2 3", "99999999999 " + line("(sh) S", 1),
		"1", "1 (x", "1 (x)", "1 (x) S", "1 (x) S -3", "x (x) S 1 1 1", "1)", strings.Replace(line("1 (x) S", 1), "98765", "x", 1),
	} {
		if s, err := Parse([]byte(text)); err == nil {
			t.Errorf("%q: got %+v, want an error", text, s)
		}
	}
	if s, err := Read(os.Getpid()); err != nil || int(s.PID) != os.Getpid() || int(s.Parent) != os.Getppid() || s.Start == 0 {
		t.Errorf("this process: got %+v, %v", s, err)
	}
	if allocs := testing.AllocsPerRun(10, func() { _, _ = Parse([]byte(line("7 (sh) S", 1))) }); allocs > 8 {
		t.Errorf("Parse makes %v allocations, want at most 8", allocs)
	}
}

func TestNumberFailsIfItDoesNotFit(t *testing.T) {
	for _, c := range []struct {
		text string
		bits int
		want uint64
		ok   bool
	}{
		{"18446744073709551615 x", 64, math.MaxUint64, true},
		{"18446744073709551616", 64, 0, false},
		// 3e19 wraps around to 1.2e19, which is still more than the 3e18 before the last digit.
		// So checking that the number grows with each digit would miss this overflow.
		{"30000000000000000000", 64, 0, false},
		{"2147483647", 31, math.MaxInt32, true},
		{"2147483648", 31, 0, false},
		{"x", 31, 0, false},
	} {
		if n, ok := Number([]byte(c.text), c.bits); n != c.want || ok != c.ok {
			t.Errorf("%q with %d bits: got %d, %v; want %d, %v", c.text, c.bits, n, ok, c.want, c.ok)
		}
	}
}

func FuzzParse(f *testing.F) {
	f.Add([]byte("7 (sh) S 1 1 1 0 -1 4194560 1 2 3 4 5 6 7 8 20 0 1 0 98765 1 2 3\n"))
	f.Add([]byte("1 () R 0 0 0 0 0 0"))
	f.Fuzz(func(t *testing.T, text []byte) {
		s, err := Parse(text)
		if err != nil && s != (Stat{}) || s.PID < 0 || s.Parent < 0 || s.Threads < 0 {
			t.Errorf("got %+v with the error %v", s, err)
		}
	})
}
