// Package getopttest checks that a program accepts the options of IPC::Locker's program of the
// same name, in every abbreviated form. It also checks the text of -h.
package getopttest

import (
	_ "embed"
	"regexp"
	"strings"
	"testing"

	"github.com/spf13/pflag"

	"github.com/lockerd/lockerd/internal/settings/getopt"
)

// abbreviations lists the short forms that Perl's Getopt::Long accepts for the options in the
// manuals of IPC::Locker. Each line has the program, the short form, and the expected result as
// FLAG=VALUE.
//
//go:embed abbreviations.txt
var abbreviations string

// Abbreviations checks that each short form of the program's options sets the right flag. It calls
// flags for a fresh FlagSet each time. Options that take a value get the value 7.
func Abbreviations(t *testing.T, program string, flags func() *pflag.FlagSet) {
	t.Helper()
	tried := 0
	for line := range strings.Lines(abbreviations) {
		f := strings.Fields(line)
		if f[0] != program {
			continue
		}
		tried++
		name, value, _ := strings.Cut(f[2], "=")
		fs := flags()
		if _, err := getopt.Parse(fs, []string{"--" + f[1], "7"}, true); err != nil {
			t.Errorf("--%s, short for --%s: %v", f[1], name, err)
			continue
		}
		flag := fs.Lookup(name)
		if got := strings.Trim(flag.Value.String(), "[]"); !flag.Changed || got != value {
			t.Errorf("--%s sets --%s to %q, want %q", f[1], name, got, value)
		}
	}
	if tried == 0 {
		t.Errorf("abbreviations.txt has no options of %s", program)
	}
}

// ShortHelp checks that the text of -h fits a terminal with the next prompt, and names only options of fs.
func ShortHelp(t *testing.T, text string, fs *pflag.FlagSet) {
	t.Helper()
	if strings.Count(text, "\n") > 23 || regexp.MustCompile(`.{80}`).MatchString(text) {
		t.Errorf("the text exceeds 23 lines or 79 columns:\n%s", text)
	}
	for _, m := range regexp.MustCompile(`(?:-(\w), )?--([a-z-]+)`).FindAllStringSubmatch(text, -1) {
		f := fs.Lookup(m[2])
		if f == nil || m[1] != "" && m[1] != f.Shorthand {
			t.Errorf("the program has no option %s", m[0])
		}
	}
}
