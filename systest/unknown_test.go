package systest

import (
	"regexp"
	"testing"

	"github.com/lockerd/lockerd/systest/farm"
)

// The script is that of "Holders that report no exit status" in the manual.
func TestScriptOfTheManualPassesTheCheckOnlyWithAStatus(t *testing.T) {
	t.Parallel()
	d := newDesk(t)
	d.start(farm.Options{})
	blocks := commandsBelow(t, "../docs/reference/lockctl.md", "Jobs and their failures")
	d.expect(0, "^$", "echo true >import; chmod +x import\n"+blocks[0])
	d.expect(1, "a status is missing", "lockctl jobs --check")
	d.expect(0, "^$", regexp.MustCompile(`.*\n$`).ReplaceAllLiteralString(blocks[0], blocks[1]))
	d.expect(0, "^OK", "lockctl jobs --check")
}
