package module_test

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

// withoutStatuses lists the programs whose statuses are not on the page: two end with numbers of errno, and
// only lockersh starts the other two.
var withoutStatuses = []string{"cr_checkpoint", "cr_restart", "lockersh-checkpoint", "lockersh-docker"}

// Each exit status in a program's help must be on the page of exit statuses: in the table for all
// programs, or in a row that names this program.
func TestPageOfExitStatusesIsComplete(t *testing.T) {
	testenv.Sequential(t)
	all, page := packages(t), readText(t, "docs/reference/exit-statuses.md")
	for _, program := range all.programs(t) {
		if slices.Contains(withoutStatuses, program) {
			continue
		}
		statuses := statusesInHelp(t, all, program)
		if len(statuses) == 0 {
			t.Errorf("found no exit status in the help of %s", program)
		}
		for _, status := range statuses {
			row := regexp.MustCompile(`(?m)^\| (?:[^|]*\b` + program + `\b[^|]*\| )?(?:\d+, )*` + status + `\b`)
			if !row.MatchString(page) {
				t.Errorf("docs/reference/exit-statuses.md lacks status %s of %s", status, program)
			}
		}
	}
}

var (
	statusSection = regexp.MustCompile(`(?m)^Exit status.*(?:\n.+)*`)
	// A status begins a row of a list, or a clause such as "1 if".
	statusInSection = regexp.MustCompile(`(?m)^ +(\d+)  |\b(\d+) (?:if|for|with|means) `)
)

// statusesInHelp reads the help texts in all packages that a program links.
func statusesInHelp(t *testing.T, all tree, program string) (statuses []string) {
	dirs := all.linked(t, []string{"cmd/" + program})
	if program == "dflock" { // it links the help of lockersh too
		dirs = []string{"cmd/lockersh/dflock"}
	}
	for _, file := range all.code(t, dirs...) {
		source := readText(t, file)
		if !strings.Contains(source, "Exit status") {
			continue // much faster than the pattern
		}
		for _, section := range statusSection.FindAllString(strings.ReplaceAll(source, "`", "\n"), -1) {
			for _, m := range statusInSection.FindAllStringSubmatch(section, -1) {
				statuses = append(statuses, m[1]+m[2])
			}
		}
	}
	return statuses
}

func TestStatusesAreFoundInEachLinkedPackage(t *testing.T) {
	all := plant(t, map[string]string{
		"cmd/tool/main.go":            `package main; import "@cmd/tool/internal/deep"`,
		"cmd/tool/internal/deep/d.go": "package deep; import \"@cmd/internal/help\"; const a = `\nExit status:\n  64  usage\n\nExit status: 3 if busy.`",
		"cmd/internal/help/h.go":      "package help; const b = `Exit status:\n  99  planted\n`",
		"cmd/other/main.go":           "package main; const c = `\nExit status:\n  7  other\n`",
	})
	if got := statusesInHelp(t, all, "tool"); !slices.Equal(got, []string{"64", "3", "99"}) {
		t.Errorf("got %q, want 64, 3 and 99", got)
	}
}
