package options

import (
	"fmt"
	"strings"
	"testing"
)

func TestCommandThatOnlyChangesItsShellIsRefused(t *testing.T) {
	for refused, lines := range map[bool][]string{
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
			_, err := parseWords(line)
			said := fmt.Sprint(err)
			if (err != nil) != refused || strings.Contains(said, " && JOB'") != refused || strings.Contains(said, "secret") {
				t.Errorf("%s: got %v", line, err)
			}
		}
	}
}

func TestTerminalGetsTheLineWithQuotes(t *testing.T) {
	_, err := Parse([]string{"--lock", "x", "cd", "/srv"}, true)
	if !strings.Contains(fmt.Sprint(err), " 'cd /srv && JOB'") {
		t.Errorf("got %v", err)
	}
}

func FuzzCommandGetsAtMostOneLine(f *testing.F) {
	f.Add("cd·x\nset -e", false)
	f.Add(`sh·-c·set ""; "$@"·w·job`, true)
	f.Fuzz(func(t *testing.T, line string, literal bool) {
		s, words := Options{terminal: true}, strings.Split(line, "·")
		programNames(words, literal)
		firstProgram(words, literal)
		err := s.checkIdleShell(words, literal, len(words) > 1)
		if strings.Contains(fmt.Sprint(err), "\n") {
			t.Errorf("got %q", err)
		}
	})
}
