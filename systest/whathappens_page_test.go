package systest

import (
	"cmp"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

const fatesPage = "../docs/reference/guarantees.md"

// The words of the page.
const (
	workRuns     = "runs"
	workIsTold   = "is told"
	workPauses   = "pauses"
	workEnds     = "ends"
	lockStays    = "lock stays"
	lockMoves    = "lock moves"
	lockOverlaps = "**overlap**"
	fateRefused  = "is refused"
	fateThen     = "; then "
)

type jobState struct{ work, lock string }

// describeFate returns the text of a cell: the first state, and then what has changed.
func describeFate(states []jobState) string {
	var parts []string
	var before jobState
	for _, s := range states {
		var changes []string
		if s.work != before.work {
			changes = append(changes, s.work)
		}
		if s.lock != before.lock {
			changes = append(changes, s.lock)
		}
		if changes != nil {
			parts = append(parts, strings.Join(changes, ", "))
		}
		before = s
	}
	return strings.Join(parts, fateThen)
}

// fates has the page's cells. Those of the main table belong to usualHost.
type fates map[fateKey]string

type fateKey struct{ host, row, column string }

func (f fates) cell(host, row, column string) string {
	return cmp.Or(f[fateKey{host, row, column}], f[fateKey{usualHost, row, column}])
}

// readFates reads the tables whose first heading is "holder" or "host".
func readFates(t *testing.T) fates {
	text := string(must1(os.ReadFile(fatesPage))(t))
	text = regexp.MustCompile(`\[(.*?)\]\(.*?\)`).ReplaceAllString(text, "$1")
	all := fates{}
	var head []string
	for line := range strings.Lines(text) {
		cells := strings.Split(strings.Trim(strings.TrimSpace(line), "|"), "|")
		for i := range cells {
			cells[i] = strings.TrimSpace(cells[i])
		}
		switch {
		case !strings.HasPrefix(line, "|"):
			head = nil
		case head == nil:
			head = cells
		case strings.HasPrefix(line, "|-"):
		case len(cells) != len(head):
			t.Fatalf("%s: want %d cells in %s", fatesPage, len(head), line)
		case head[0] == "holder":
			for i := 1; i < len(head); i++ {
				all[fateKey{usualHost, cells[0], head[i]}] = cells[i]
			}
		case head[0] == "host":
			all[fateKey{cells[0], cells[1], cells[2]}] = cells[3]
		}
	}
	return all
}

func TestPageAndTestHaveTheSameCells(t *testing.T) {
	page, untested := readFates(t), readFates(t)
	for _, h := range holderKinds {
		for _, m := range mishaps {
			if page.cell(usualHost, h.row, m.column) == "" {
				t.Errorf("%s lacks the cell %q, %q", fatesPage, h.row, m.column)
			}
			for _, host := range hostKinds {
				if host.name == usualHost || slices.Contains(host.clients, h.client) {
					delete(untested, fateKey{host.name, h.row, m.column})
				}
			}
		}
	}
	for key := range untested {
		t.Errorf("no test runs the cell %q of %s", key, fatesPage)
	}
}
