package options

import (
	"strings"
	"testing"
)

func TestCommandThatOnlyChangesItsShellGetsAWarning(t *testing.T) {
	for warns, lines := range map[bool][]string{
		true: {
			"cd·/secret", "cd", "cd secret;", "--quiet·cd·secret", "--exec·pushd·secret", "--·cd·secret", "-c·cd secret", "sh·-c·cd secret",
			"export·A=secret", "A=secret", "A=secret·B=1", "umask·077", "ulimit·-n·9", "set·-e", "set·-o·pipefail", "unset·secret",
			".·secret", ".·secret·secret", "source·secret·-x·secret", "source·secret", "module·load·secret", "conda·activate·secret", "cd secret && export A=1",
		},
		false: {
			"true", ":", "cd x && job", "cd·x·&&·job", "cd x\njob", "A=1·job", "A=$(job)", "A=`job`", "cd x >stamp", "A=$'a' job", "./cd",
			"umask", "ulimit·-n", "export·-p", "set", "set·-o", "env·A=1", ". ./job", ". ./job now", ".·./env·now·&&·job", "conda·install·x", "trap job EXIT",
		},
	} {
		t.Setenv("SHELL", "/bin/sh")
		for _, line := range lines {
			s, err := parseArgs(strings.Split("--lock·x·"+line, "·"))
			if err != nil {
				t.Fatalf("%s: %v", line, err)
			}
			if said := strings.Join(s.Warnings, "\n"); strings.Contains(said, " && JOB'") != warns || strings.Contains(said, "secret") {
				t.Errorf("%s: got the warnings %q", line, said)
			}
		}
	}
}

func TestTerminalGetsTheLineWithQuotes(t *testing.T) {
	s := Options{terminal: true}
	s.warnOfIdleShell([]string{"cd", "/srv"}, false)
	if len(s.Warnings) != 1 || !strings.HasSuffix(s.Warnings[0], " 'cd /srv && JOB'") {
		t.Errorf("got %q", s.Warnings)
	}
}

func FuzzCommandGetsAtMostOneLine(f *testing.F) {
	f.Add("cd·x\nset -e", false)
	f.Add(`sh·-c·set ""; "$@"·w·job`, true)
	f.Fuzz(func(t *testing.T, line string, literal bool) {
		s, words := Options{terminal: true}, strings.Split(line, "·")
		programNames(words, literal)
		firstProgram(words, literal)
		endsInBackground(line)
		leavesRedirectedWork(line)
		s.warnOfIdleShell(words, literal)
		if strings.Contains(strings.Join(s.Warnings, "\n"), "\n") {
			t.Errorf("got %q", s.Warnings)
		}
	})
}
