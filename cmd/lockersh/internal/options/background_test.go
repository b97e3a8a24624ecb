package options

import (
	"io/fs"
	"os"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/spf13/pflag"
)

func TestTextThatEndsInTheBackgroundGetsAWarning(t *testing.T) {
	t.Setenv("SHELL", "/bin/bash")
	for warns, lines := range map[bool][]string{
		true: {
			"secret &", "secret&", "secret·&", "-c·secret &", "sh·-c·secret &", "--·bash·-c·secret &\n", "--quiet·secret &", "--exec·secret &",
			"nohup secret >log 2>&1 &", "-c·secret &>log &", "a && secret | b & # later", "(secret &)", "{ secret & }", "secret & disown",
			"secret & echo $! >pid", `secret & p=$!; printf "%s" $p >pid`, "nohup secret & echo $! >pid && logger started",
			`trap "rm -f t" EXIT; secret & echo $! >p`, `trap '' HUP; secret &`, `secret & trap - EXIT`, "secret trap &",
			"secret & exit 0", "secret & true", "for i in 1 2; do secret $i & done", "if a; then (secret &); fi", "a & wait; secret &", "--kill-rest·secret &",
			"--·bash·-e·-c·secret &", "--·bash·-euo·pipefail·-c·secret &", "--·bash·--norc·-c·-x·--·secret &", "--·sh·-ce·secret &",
			"for i in 1 2; do secret & done || echo failed", "secret & echo started | logger", "{ a & } | logger; secret &", "--·tcsh·-c·secret &", "--·ksh93·-c·secret &",
			"for i in 1 2; do secret >log 2>&1 & done | logger",
			"./deploy.sh·-c·secret&b=1", // without --, the shell gets the words without their quotes
		},
		false: {
			"job", "a && b", "a & b & wait", "for i in 1 2; do job & done; wait", "server & client", "job & wait $!; exit", "job 2>&1", "job >&-",
			"-c·job &>log", "a |& b", "echo '&'", `echo \&`, `curl "a?b&"`, "job # &", "--·echo·&", "(job &) | cat", "x=$(job &)", "echo $((1 & 2))",
			`trap 'rm t; wait' 0; job &`, `job & trap "kill $!" EXIT`, ". lib; trap cleanup EXIT; job &", `trap "$end" EXIT; job &`,
			"trap wait EXIT; job &", "f() { job & }", "cat <<E\njob &", "job & echo $! >pid; wait", "job & p=$!; A=1 client", "server & echo hello | client", "perl·-e·print $&", "case a in a) job ;& esac",
			"--wait-all·job &", "--no-wait-all·job &", "--kill-rest=always·job &", "--reentrant·job &",
			"--·bash·-e·script·-c·job &", "--·bash·-e·-c·job·&", "--·bash·-o·noclobber·job &", "--·bash·-c·-o",
			"for i in 1 2; do job $i & done | logger", "for i in 1 2; do job & done 2>&1 | logger -t job", "{ a & b & } |& logger", "(job &) | logger",
			"if a; then job 2>>errors & fi | logger; echo over", "--·./deploy.sh·-c·a&b=1", "./deploy.sh -c 'a&b=1'", "--·publish·-c·a&", "--·./deploy.sh·-c·a&>b",
		},
	} {
		for _, line := range lines {
			s, err := parseArgs(strings.Split("--lock·x·"+line, "·"))
			if err != nil {
				t.Fatalf("%s: %v", line, err)
			}
			if said := strings.Join(s.Warnings, "\n"); strings.Contains(said, "give --wait-all") != warns || strings.Contains(said, "secret") {
				t.Errorf("%q: got the warnings %q", line, said)
			}
		}
	}
}

func TestRedirectionThatDashTakesForAnAmpersandGetsAWarning(t *testing.T) {
	dir := t.TempDir()
	err := os.CopyFS(dir, fstest.MapFS{"dash": {Mode: 0o755}, "bash": {Mode: 0o755}, "sh": {Data: []byte("dash"), Mode: fs.ModeSymlink}})
	if err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", dir)
	t.Setenv("SHELL", dir+"/sh")
	for warns, lines := range map[bool][]string{
		true: {
			"-c·job &>log", "sh·-c·job&>>log", "--·dash·-c·cd x && job &> /dev/null", "-c·job &>>log || echo failed", "-c·job &>log; mail ann <log",
			"-c·if job &>log; then next; fi", "-c·trap 'rm x' EXIT; job &>log", "-c·f() { job &>log; }; f", "-c·job &>log <<E\ntext\nE", "-c·(a; b) &>log && c",
		},
		false: {"bash·-c·job &>log", "-c·echo '&>'", `-c·echo \&>log`, "-c·job &>log; wait", "-c·job >log 2>&1", "-c·a &&>log b", "-c·job # &>log"},
	} {
		for _, line := range lines {
			s, err := parseArgs(strings.Split("--lock·x·"+line, "·"))
			if err != nil {
				t.Fatalf("%s: %v", line, err)
			}
			if said := strings.Join(s.Warnings, "\n"); strings.Contains(said, "write >FILE 2>&1") != warns {
				t.Errorf("%q: got the warnings %q", line, said)
			}
		}
	}
}

func TestBackgroundWarningAdvisesOnlyWhatTheSystemAllows(t *testing.T) {
	for goos, want := range map[string]string{"linux": "give --wait-all", "freebsd": "give --wait-all", "darwin": "end the command with wait"} {
		var s Options
		s.warnOfBackground(goos, &raw{}, new(pflag.FlagSet), []string{"sh", "-c", "job &"})
		if len(s.Warnings) != 1 || !strings.Contains(s.Warnings[0], want) {
			t.Errorf("%s: got the warnings %q, want %q", goos, s.Warnings, want)
		}
	}
}
