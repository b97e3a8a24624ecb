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
		"make":        {"bash", "-c", "TOKEN=secret make"},
	} {
		if got := programName(words, true); got != want {
			t.Errorf("%q: got %q, want %q", words, got, want)
		}
	}
}

func TestProgramNameSkipsPreparations(t *testing.T) {
	for line, want := range map[string]string{
		"cd x && VAR=1 ./train secret":                             "train",
		"cd ..;go lockersh/words.go":                               "go words.go",
		`A="a secret" B='b;secret' C=c\ secret exec env D=1 make`:  "make",
		`A="$(get "a secret")" B=${C:-a secret} D=$((1 + 2)) make`: "make",
		"A=`get secret` make":                                      "make",
		"# a secret\n. env.sh 2>&1; conda activate x\nmake":        "make",
		`(cd x && "$(dirname secret)/train")`:                      "train",
		"for i in a secret; do make; done":                         "make",
		"trap 'rm x' TERM; while [ ! -e x ]; do ./step; done":      "step",
		"echo begun; if [[ -e x ]]; then exit; else make; fi":      "make",
		"while true\ndo\nmake\ndone":                               "make",
		"until [ -e x ]; do :; done":                               "test",
		"[[ -e x && secret = $A ]] && make":                        "test",
		"echo a secret; exit 3":                                    "echo",
		"env -u secret make":                                       "env",
		"cd x":                                                     "cd",
		"source <<END\nsecret\nEND":                                "source",
		"A=(a secret) make":                                        "",
		`A=$'a\' secret' make`:                                     "",
		`A="a secret`:                                              "",
	} {
		if got := programName([]string{line}, false); got != want {
			t.Errorf("%s: got %q, want %q", line, got, want)
		}
	}
}

func FuzzProgramNameIgnoresValues(f *testing.F) {
	f.Add(`a "b" $(c) 'd'; e`)
	f.Fuzz(func(t *testing.T, text string) {
		simpleCommands(text)
		if got := programName([]string{"A=" + quoted(text), "make"}, false); got != "make" {
			t.Fatalf("got %q", got)
		}
	})
}
