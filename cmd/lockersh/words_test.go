package main

import (
	"strings"
	"testing"
)

func TestInnerCommandKeepsItsQuotesOrGetsAWarning(t *testing.T) {
	for _, c := range []struct {
		first, last   string
		quoted, warns bool
	}{
		{"lockersh --lock b", "cd d && job", true, false},
		{"/bin/lockersh --lock b lockersh --lock c", "a|b", true, false},
		{"lockersh --lock b -c", "job arg", true, false},
		{"lockersh --lock b", "'cd d && job'", false, false},
		{"lockersh --lock b -c", `"job arg"`, false, false},
		{"lockersh --lock b", `a \; b`, false, false},
		{"lockersh --lock b", "job >log 2>&1 &", false, false},
		{"lockersh --lock b job &&", "other", false, false},
		{"time", "a; b", false, false},
		{"nice lockersh --lock b", "a; b", false, true},
		{"lockersh --lock b -- sh -c", "a; b", false, true},
		{"flock file -c", "a; b", false, true},
	} {
		want := c.first + " " + c.last
		if c.quoted {
			want = c.first + " '" + c.last + "'"
		}
		var s settings
		if got := s.shellCommand(append(strings.Fields(c.first), c.last))[2]; got != want || c.warns != (len(s.warnings) > 0) {
			t.Errorf("got %s with the warnings %q; want %s, warning %v", got, s.warnings, want, c.warns)
		}
	}
}

func TestProgramNameHasNoSecrets(t *testing.T) {
	for want, words := range map[string][]string{
		"curl":        {"/bin/curl", "-u", "ann:secret"},
		"go words.go": {"/bin/sh", "-c", "go ./words.go secret"},
		"":            {"bash", "-c", "TOKEN=secret make"},
	} {
		if got := programName(words, true); got != want {
			t.Errorf("%q: got %q, want %q", words, got, want)
		}
	}
}
