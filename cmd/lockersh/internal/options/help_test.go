package options

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/spf13/pflag"

	"github.com/lockerd/lockerd/cmd/internal/getopttest"
)

func TestHelpNamesEveryOption(t *testing.T) {
	text := HelpText()
	for line := range strings.SplitSeq(text, "\n") {
		if len(line) > 79 {
			t.Errorf("the help has a line of %d columns, want at most 79: %s", len(line), line)
		}
	}
	flags(&raw{}).VisitAll(func(f *pflag.Flag) {
		entries := regexp.MustCompile(`(?m)^  (-\w,|   ) --`+f.Name+`[ \[]`).FindAllString(text, -1)
		if !f.Hidden && len(entries) != 1 {
			t.Errorf("the help lists --%s %d times, want once: see optionGroups", f.Name, len(entries))
		}
	})
}

func TestManualHasTheGroupsOfTheHelp(t *testing.T) {
	page, err := os.ReadFile("../../../../docs/reference/lockersh.md")
	if err != nil {
		t.Fatal(err)
	}
	for _, g := range optionGroups {
		_, table, _ := strings.Cut(string(page), "| "+g.title+" |")
		table, _, _ = strings.Cut(table, "\n\n")
		for name := range strings.FieldsSeq(g.names) {
			if !regexp.MustCompile(`(?m)^\|[^|\n]*--` + name + `[^\w-]`).MatchString(table) {
				t.Errorf("the manual's table %q lacks --%s", g.title, name)
			}
		}
	}
}

func TestShortHelpFitsAScreen(t *testing.T) { getopttest.ShortHelp(t, ShortHelpText, Flags()) }

func TestNoWaitIsRefusedAndNamesTry(t *testing.T) {
	for args, refused := range map[string]bool{"--nowait": true, "--no-wait": true, "-NoWait": true, "--no-wait-all": false, "--nowait --quiet": true} {
		_, err := parseArgs(strings.Fields("--lock x --wait-all " + args + " c --nowait"))
		if refused != (err != nil) || refused && !strings.Contains(err.Error(), "use --try") {
			t.Errorf("%s: got %v", args, err)
		}
	}
}
