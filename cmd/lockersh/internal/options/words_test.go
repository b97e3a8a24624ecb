package options

import (
	"os/exec"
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
		{"lockersh --lock b", `a \; b`, false, true},
		{"lockersh --lock b", "job >log 2>&1 &", false, false},
		{"lockersh --lock b job &&", "other", false, false},
		{"time", "a; b", false, true},
		{"nice lockersh --lock b", "a; b", false, true},
		{"lockersh --lock b -- sh -c", "a; b", true, false},
		{"flock file -c", "a; b", false, true},
	} {
		want := c.first + " " + c.last
		if c.quoted {
			want = c.first + " '" + c.last + "'"
		}
		var s Options
		if got := s.shellCommand(append(strings.Fields(c.first), c.last))[2]; got != want || c.warns != (len(s.Warnings) > 0) {
			t.Errorf("got %s with the warnings %q; want %s, warning %v", got, s.Warnings, want, c.warns)
		}
	}
}

// In these tables, "·" separates the words.
func joinWords(line string) (command string, warnings []string) {
	s := Options{terminal: true}
	return s.shellCommand(strings.Split(line, "·"))[2], s.Warnings
}

func TestAScriptStaysOneWord(t *testing.T) {
	for line, want := range map[string]string{
		"sh·-c·cd build && rm -f *.o":               `sh -c 'cd build && rm -f *.o'`,
		"/bin/bash·-euo·pipefail·-c·a|b·&&·c":       `/bin/bash -euo pipefail -c 'a|b' && c`,
		"env·A=1·bash·--login·-cx·--·$A":            `env A=1 bash --login -cx -- '$A'`,
		"bash·-co·pipefail·a b":                     `bash -co pipefail 'a b'`,
		`sh·-c·"$@"·sh·ls`:                          `sh -c '"$@"' sh ls`,
		`sh·-c·"$dir/run" --now`:                    `sh -c '"$dir/run" --now'`,
		"sh·-c·":                                    `sh -c ''`,
		"python3.11·-W·error·-uc·print('a')":        `python3.11 -W error -uc 'print('\''a'\'')'`,
		`perl·-MFile::Basename·-lne·s/\s//·-e·$a++`: `perl -MFile::Basename -lne 's/\s//' -e '$a++'`,
		"node·--eval·f(1)":                          `node --eval 'f(1)'`,
		"lockersh·--lock·b·sh·-c·a; b":              `lockersh --lock b sh -c 'a; b'`,
	} {
		if got, warnings := joinWords(line); got != want || warnings != nil {
			t.Errorf("got %s with the warnings %q, want %s", got, warnings, want)
		}
	}
}

func TestOtherWordsAreJoinedAndWarnIfTheyFallApart(t *testing.T) {
	for line, warns := range map[string]bool{
		"cd x && make": false,
		"cd·x·&&·make·>·log·2>&1·<in·>> a":     false,
		"make;·(·ls·)·&":                       false,
		"echo·$HOME·*.o·$(date -d 1am)":        false,
		`echo·'a b'·"c; d"`:                    false,
		"sh·-c·'cd x && make'":                 false,
		`sh·-c·"$SCRIPT"`:                      false,
		`sh·-c·cd\ x\ \&\&\ make`:              true,
		"sh·-c·'cd·x·&&·make'":                 false,
		"sh·-c·'cd x && make' >log":            true,
		"ssh·h·'·sh·-c·a b·'":                  true,
		"sh·-e·my script":                      true,
		"python3·train.py·-c·a b":              true,
		"grep·-e·a|b·file":                     true,
		"notify·#ops·done":                     true,
		"mv·Ann's file·Bob's file":             true,
		"echo·it's":                            true,
		"echo·a#b·$#·'c·#d·e'·-m'f·g'·h='i·j'": false,
		"echo·a>b":                             true,
		"echo·1 2":                             true,
		"cp··a·b":                              true,
		"psql·-c·select f(1), 2":               true,
	} {
		got, warnings := joinWords(line)
		if got != strings.ReplaceAll(line, "·", " ") || warns != (len(warnings) == 1) {
			t.Errorf("%s: got %s with the warnings %q", line, got, warnings)
		}
	}
}

func TestTheWarningSpellsTheCommand(t *testing.T) {
	for line, want := range map[string]string{
		"git·commit·-m·it's done·a b": `: -- git commit -m 'it'\''s done' 'a b'`,
		"notify·#ops·done":            `: -- notify '#ops' done`,
		"A=x y·make":                  `: -- env 'A=x y' make`,
		"echo·a\nb":                   `: -- echo ...`,
	} {
		if _, warnings := joinWords(line); len(warnings) != 1 || !strings.HasSuffix(warnings[0], want) {
			t.Errorf("got the warnings %q, want one that ends with %s", warnings, want)
		}
	}
}

// The shell itself says which words lose a backslash.
func TestEveryLostBackslashGetsAWarning(t *testing.T) {
	for _, words := range []string{
		`\d+`, `C:\tmp`, `a\\b`, `\;`, `a\·b`, `e\ f`, `'\d'`, `"\d"`, `"\$"`, `"a\\"`, `"'\""`, `'a·\d·b'`, `'a'·\d`,
		`perl·-e·s/\[DRAFT\]//`, `perl·-e·s/\bx//`, `sh·-c·it's·'\d'`,
	} {
		command, warnings := joinWords("printf·%s·" + words)
		out, err := exec.Command("/bin/sh", "-c", command).Output()
		lost := strings.Count(string(out), `\`) < strings.Count(words, `\`)
		if err != nil || lost != strings.Contains(strings.Join(warnings, ""), "backslash") {
			t.Errorf("%s became %s (%v), with the warnings %q", words, out, err, warnings)
		}
	}
}

func TestWithoutATerminalAWarningRepeatsNoWord(t *testing.T) {
	for line, place := range map[string]string{
		"cd secret &&·job·--password=secret": "word 1",
		"A=a secret·job":                     "word 1",
		"job··secret":                        "word 2",
		"job·#secret":                        "word 2",
		"job·-p·secret's":                    "word 3",
		`job·-p·secret\1`:                    "word 3",
		"--take·gpu=1·secret=4711·job":       "word 1",
	} {
		s, err := parseArgs(strings.Split("--lock·x·"+line, "·"))
		said := strings.Join(s.Warnings, "\n")
		if err != nil || strings.Contains(said, "secret") || !strings.Contains(said, place) {
			t.Errorf("%s: got %q, %v; want only the position %s", line, said, err, place)
		}
	}
}

func FuzzJoinWords(f *testing.F) {
	f.Add(`sh·-c·a "b" \c·$(d e)`)
	f.Fuzz(func(t *testing.T, line string) {
		if _, warnings := joinWords(line); len(warnings) > 1 || strings.Contains(strings.Join(warnings, ""), "\n") {
			t.Errorf("got the warnings %q, want at most one line", warnings)
		}
	})
}

func TestProgramNameHasNoSecrets(t *testing.T) {
	for want, words := range map[string][]string{
		"curl":               {"/bin/curl", "-u", "ann:secret"},
		"go":                 {"/bin/sh", "-c", "go ./words.go secret"},
		"python3.12 none.py": {"python3.12", "a/none.py", "secret"},
		"train":              {"sh", "-c", `export A=$B; exec "$@"`, "with-gpu", "./train", "secret"},
		"python3 fit.py":     {"bash", "-c", `set -eo pipefail; A=1 "$@"`, "-", "env", "B=secret", "python3", "fit.py"},
		"flash":              {"sh", "-c", `cd x && exec "$0" "$@"`, "flash", "secret"},
		"set":                {"sh", "-c", `set -- login "$@"; "$@"`, "sh", "secret"},
		"perl":               {"perl", "-esecret"},
		"make":               {"bash", "-c", "TOKEN=secret make"},
	} {
		if got, _ := programNames(words, true); got != want {
			t.Errorf("%q: got %q, want %q", words, got, want)
		}
	}
}

func TestProgramNameSkipsPreparations(t *testing.T) {
	for line, want := range map[string]string{
		"cd x && VAR=1 ./train secret":                             "train",
		"cd ..;go options/words.go":                                "go",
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
		if got, _ := programNames([]string{line}, false); got != want {
			t.Errorf("%s: got %q, want %q", line, got, want)
		}
	}
}

func FuzzProgramNameIgnoresValues(f *testing.F) {
	f.Add(`a "b" $(c) 'd'; e`)
	f.Fuzz(func(t *testing.T, text string) {
		simpleCommands(text)
		if got, _ := programNames([]string{"A=" + Quoted(text), "make"}, false); got != "make" {
			t.Fatalf("got %q", got)
		}
	})
}

func TestProgramNameSkipsLimits(t *testing.T) {
	for line, want := range map[string][2]string{
		"timeout 1h ./backup secret":                        {"backup", "timeout"},
		"/bin/timeout -k 5 --signal=INT -v 1.5 sh backup":   {"sh backup", "timeout"},
		"cd x && nice -n 19 ionice -c2 -n 7 backup secret":  {"backup", "nice"},
		"nice -19 env A=secret backup":                      {"backup", "nice"},
		"nice ionice -c idle sh -c 'cd x && backup secret'": {"backup", "ionice"},
		"timeout $WORDS secret":                             {"timeout", "timeout $WORDS"},
		"ionice -u secret":                                  {"ionice", "ionice -u"},
		"python3 -u backup.py secret":                       {"python3 backup.py", "python3"},
		"python3 -um backup secret":                         {"python3 backup", "python3"},
		"python3 -msu secret":                               {"python3", "python3 -msu"},
		"python3 -u -c secret":                              {"python3", "python3 -u"},
		"bash -eu -x /srv/backup secret":                    {"bash backup", "bash"},
		"bash -s secret":                                    {"bash", "bash -s"},
		"timeout -k 5":                                      {"timeout", "timeout -k"},
	} {
		if label, former := programNames([]string{line}, false); [2]string{label, former} != want {
			t.Errorf("%s: got %q and %q, want %q", line, label, former, want)
		}
	}
}
