package module_test

import (
	"regexp"
	"strings"
	"testing"
)

// A user looks up the word that lockctl has printed, so one table must have every such word.
func TestGuideToStuckLocksHasEveryState(t *testing.T) {
	states := firstColumn(readText(t, "docs/guides/stuck.md"), "| state | what it means |")
	healthy := firstColumn(readText(t, "docs/reference/monitoring.md"), "| standing | why the hold gives no alarm |")
	_, standings, _ := strings.Cut(readText(t, "fsm/schema/hold.go"), "func (s Standing) String()")
	standings, _, _ = strings.Cut(standings, "}")
	for _, c := range []struct {
		kind, source, word, documented string
		least                          int
	}{
		{"state of a hold", readText(t, "internal/settings/explain/hold.go"), `\badd\("([a-z-]+)"`, states, 10},
		{"reason of a waiter", readText(t, "internal/settings/explain/delay.go"), `(?m)\treturn "([a-z][a-z' :]{3,})"(?:$| \+ of)`, states, 8},
		{"standing", standings, `"([a-z-]+)"`, states + healthy, 15},
	} {
		words := regexp.MustCompile(c.word).FindAllStringSubmatch(c.source, -1)
		if len(words) < c.least {
			t.Errorf("found %d words for a %s in the source, want at least %d", len(words), c.kind, c.least)
		}
		for _, m := range words {
			if !strings.Contains(c.documented, "`"+m[1]) {
				t.Errorf("the table in docs/guides/stuck.md lacks the %s %q", c.kind, m[1])
			}
		}
	}
}

// firstColumn returns the first cells of the table whose head begins with this text.
func firstColumn(page, head string) string {
	_, table, _ := strings.Cut(page, head)
	table, _, _ = strings.Cut(table, "\n\n")
	return strings.Join(regexp.MustCompile(`(?m)^\|[^|]*`).FindAllString(table, -1), "\n")
}
