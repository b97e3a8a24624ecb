package jepsen

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/jepsen/internal/check"
	"github.com/lockerd/lockerd/jepsen/internal/nemesis"
	"github.com/lockerd/lockerd/jepsen/overlay"
)

func readme(t *testing.T) string {
	t.Helper()
	b, err := os.ReadFile("README.md")
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

// rows returns the cells of the first table below a heading of the README, without the header.
func rows(t *testing.T, heading string) (all [][]string) {
	t.Helper()
	_, rest, ok := strings.Cut(readme(t), "\n## "+heading+"\n")
	_, rest, table := strings.Cut(rest, "|---|")
	if !ok || !table {
		t.Fatalf("the README has no table below the heading %q", heading)
	}
	for _, line := range strings.Split(rest, "\n")[1:] {
		if !strings.HasPrefix(line, "|") {
			break
		}
		var cells []string
		for _, c := range strings.Split(strings.Trim(line, "|"), " | ") {
			cells = append(cells, strings.TrimSpace(c))
		}
		all = append(all, cells)
	}
	return all
}

var quoted = regexp.MustCompile("`([^`]+)`")

// names returns the parts of a cell that are marked as code.
func names(cell string) (all []string) {
	for _, m := range quoted.FindAllStringSubmatch(cell, -1) {
		all = append(all, m[1])
	}
	return all
}

// TestReadmeTablesAreComplete: the README's tables have exactly the existing faults and
// deliberate faults, and the README mentions every check.
func TestReadmeTablesAreComplete(t *testing.T) {
	var faults, mutants, known []string
	for _, row := range rows(t, "Faults") {
		faults = append(faults, names(row[0])...)
	}
	same(t, "faults", faults, nemesis.Kinds())
	for _, row := range rows(t, "Deliberate faults") {
		name, about, _ := strings.Cut(strings.TrimPrefix(row[0], "`"), "`: ")
		mutants = append(mutants, name)
		for _, m := range overlay.Mutants {
			if m.Name == name && (m.About != about || m.Check != row[1]) {
				t.Errorf("%s: the table has %q and the check %q, want %q and %q", name, about, row[1], m.About, m.Check)
			}
		}
	}
	for _, m := range overlay.Mutants {
		known = append(known, m.Name)
	}
	same(t, "deliberate faults", mutants, known)
	text := strings.ToLower(strings.Join(strings.Fields(readme(t)), " "))
	for _, c := range check.Checks {
		if !strings.Contains(text, strings.TrimSuffix(c.Name, " (porcupine)")) {
			t.Errorf("the README does not mention the check %q", c.Name)
		}
	}
}

func same(t *testing.T, what string, got, want []string) {
	t.Helper()
	got, want = slices.Sorted(slices.Values(got)), slices.Sorted(slices.Values(want))
	if !slices.Equal(got, want) {
		t.Errorf("the table of %s has\n%q, want\n%q", what, got, want)
	}
}
