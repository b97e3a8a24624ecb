package options

import (
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/internal/rules/shellword"
)

// In these tables, "·" separates the words.
func parseWords(line string) (*Options, error) {
	return parseArgs(strings.Split("--lock·x·"+line, "·"))
}

func TestWordsReachTheProgramAsTheyAre(t *testing.T) {
	for _, words := range []string{
		"old report", "·b", "it's·#ops", `\d+·C:\tmp·a\`, "a|b·a>b", `{"key":1}`, "select 1;", "{print $1}", "a\nb", "(·)·{}·!", "A=x y",
		"-name·*.o·--exclude=*.tmp", "-exec·rm·{}·;", "sh·-c·echo $HOME >log &", "perl·-ne·$a++", `bash·-c·--·"$@"`, "lockersh·--lock·b·--·grep·>",
		"ann@web-1.example:/var/log/*.gz·web:~/*.gz·s3://bucket/*", "-cp·app.jar:lib/*", `-regex·.*\.log`,
		"$HOME·pa$$word·$(date)·`date`", "*.o·data/~$budget.xlsx·~/x", "VACUUM;", "a b &", "<b>·>=1.2·'tis", "$1 > 5", "a > b·file", "Ann <ann@example.org>",
		"sudo·sh·-ec·>log",
	} {
		want := strings.Split("job·"+words, "·")
		s, err := parseWords("job·" + words)
		if err != nil || !slices.Equal(s.Job().Argv, want) {
			t.Fatalf("%s became %q (%v)", words, s.Job().Argv, err)
		}
		line, _ := shellLine(append([]string{"A=1", "printf", "%s·"}, want[1:]...))
		out, err := exec.Command("/bin/sh", "-c", line).Output()
		if err != nil || string(out) != words+"·" {
			t.Errorf("behind a shell, %s became %s (%v)", words, out, err)
		}
	}
}

func TestNoRefusalDependsOnFiles(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv("PATH", ".")
	for _, line := range []string{
		"./bob's tool·a", "./my tool·a", "my tool·>", "true·&&·./my tool", "A=1·./my tool", "cd x·y", "set -e·y", "rm·*.tmp", "./a*·b",
	} {
		_, without := parseWords(line)
		for word := range strings.SplitSeq(line, "·") {
			err := os.WriteFile(word, nil, 0o700)
			if err != nil {
				t.Fatal(err)
			}
		}
		_, with := parseWords(line)
		if (with == nil) != (without == nil) {
			t.Errorf("%s: got %v with its files, and %v without", line, with, without)
		}
		t.Chdir(t.TempDir())
	}
}

func TestOnlyPlainWordsAreMarkedForTheCheckpoint(t *testing.T) {
	for line, want := range map[string]bool{"job·a": true, "--·job·a": false, "job a": false, "A=1·job": false} {
		s, err := parseWords("--checkpoint·ck·" + line)
		if err != nil || s.Batch.PlainWords != want {
			t.Errorf("%s: got %+v, %v", line, s.Batch, err)
		}
	}
}

func TestIdiomsOfIPCLockerRun(t *testing.T) {
	program := t.TempDir() + "/my tool"
	err := os.WriteFile(program, []byte("#!/bin/sh\necho tool \"$1\"\n"), 0o700)
	if err != nil {
		t.Fatal(err)
	}
	for line, want := range map[string]string{
		"echo a && echo b":           "a\nb\n",
		"false·||·cd·/·&&·echo·a  b": "a  b\n",
		"cd / &&·echo·a  b":          "a  b\n",
		"echo $((1+1))·b":            "2 b\n",
		"A=it's·printenv·A":          "it's\n",
		program + "·a  b":            "tool a  b\n",
		"true·&&·echo a·b  c":        "a b  c\n",
		"exec·echo·a  b":             "a  b\n",
		"command·-v·cd":              "cd\n",
		"true·&&·A=1·" + program:     "tool \n",
	} {
		s, err := parseWords(line)
		if err != nil {
			t.Fatalf("%s: %v", line, err)
		}
		argv := s.Job().Argv
		out, err := exec.Command(argv[0], argv[1:]...).Output()
		if err != nil || string(out) != want {
			t.Errorf("%s: got %q, %v; want %q", line, out, err, want)
		}
	}
}

func TestDoubtfulLineIsRefusedAndRepeatsNoOtherWord(t *testing.T) {
	lines := map[string]string{
		"A=a secret·job":                  "-- env",
		"sh·-c·'cd secret && make'":       "word 3",
		"make·&&·A=secret make install":   "word 3",
		"rm·a·&&·grep·>·secret":           "quote this word inside",
		"job·secret >out 2>&1":            "word 2",
		"job·secret <in·&&·b":             "word 2",
		"a·&&·>·secret":                   "word 3",
		"A='secret'·job":                  "word 1",
		"grep·>·secret":                   "put -- before",
		"--take·gpu=1·secret=4711·job":    "repeat --take",
		"--lock··--all·secret":            "is empty",
		"--lock·-s·secret":                "--name",
		"--locklist·secret":               "leave out --locklist",
		"--take·1·--take·2·secret":        "--take NAME=N",
		"--slots·0·--take·1·secret":       "1 or more",
		"--kill-rest·always·secret":       "--kill-rest=always",
		"--files·*.db·secret":             "no pattern",
		"--files·a.db·b.db·--·secret":     "repeat the option",
		"--lock·a:b·secret":               "one list",
		"--all·--take·a=1·--lock·b=1·job": "use --take",
		" ":                               "is blank",
	}
	for _, word := range []string{">", ">log", "2>&1", "< in", "|", ";", "&", "&>log", ">>log 2>&1 &", "'a b'", `"a b"`, "CFLAGS='-O2 -g'"} {
		lines["job·secret·"+word] = "word 3 of the command may be meant for a shell"
	}
	for line, want := range lines {
		_, err := parseWords("--quiet·" + line)
		if err == nil || strings.Contains(err.Error(), "secret") || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", line, err, want)
		}
	}
}

func FuzzShellLine(f *testing.F) {
	f.Add(`sh·-c·a "b" \c·$(d e)`)
	f.Fuzz(func(t *testing.T, text string) {
		s, words := Options{terminal: true}, strings.Split(text, "·")
		line, _ := shellLine(words)
		err := s.checkWords(words)
		if err != nil && strings.Contains(err.Error(), "\n") || len(words) > 1 && leavesQuoteOpen(line) {
			t.Errorf("got %q, %v", line, err)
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
		if got, _ := programNames([]string{"A=" + shellword.Quoted(text), "make"}, false); got != "make" {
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

func TestSolePathOfAProgramGetsNoShell(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv("PATH", ".")
	for word, getsShell := range map[string]bool{"./server": false, "server": true, "./a b": true, "./a*": true, "./$a": true, "./missing": true} {
		if word != "./missing" {
			err := os.WriteFile(word, nil, 0o700)
			if err != nil {
				t.Fatal(err)
			}
		}
		s, err := parseWords(word)
		if err != nil || (len(s.Job().Argv) > 1) != getsShell {
			t.Errorf("%s became %q (%v)", word, s.Job().Argv, err)
		}
	}
}
