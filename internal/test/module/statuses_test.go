package module_test

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// Each exit status in a program's help must be on the page of exit statuses: in the table for all
// programs, or in a row that names this program.
func TestPageOfExitStatusesIsComplete(t *testing.T) {
	page, err := os.ReadFile("docs/reference/exit-statuses.md")
	if err != nil {
		t.Fatal(err)
	}
	files, err := filepath.Glob("cmd/*/[^.]*.go")
	if err != nil {
		t.Fatal(err)
	}
	section := regexp.MustCompile(`(?m)^Exit status.*\n(?:.+\n)+`)
	status := regexp.MustCompile(`(?m)^ +(\d+)  `)
	found := 0
	for _, file := range files {
		program := filepath.Base(filepath.Dir(file))
		if strings.HasSuffix(file, "_test.go") || strings.HasPrefix(program, "cr_") { // cr_* end with numbers of errno
			continue
		}
		source, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range status.FindAllStringSubmatch(section.FindString(string(source)), -1) {
			found++
			row := regexp.MustCompile(`(?m)^\| (?:[^|]*\b` + program + `\b[^|]*\| )?(?:\d+, )*` + m[1] + `\b`)
			if !row.Match(page) {
				t.Errorf("docs/reference/exit-statuses.md lacks status %s of %s", m[1], program)
			}
		}
	}
	if found == 0 {
		t.Error("found no exit status in any help text")
	}
}
