package module_test

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

// Without a fence, a break ends all holders of a pool, or the job that has got the lock meanwhile.
func TestMessagesAdviseToBreakOnlyOneHold(t *testing.T) {
	testenv.Sequential(t)
	advice := regexp.MustCompile(`(?m)^[^/\n]*"[^"\n]*lockctl break[^"\n]*".*`)
	found := 0
	err := filepath.WalkDir(".", func(path string, d fs.DirEntry, err error) error {
		if err != nil || isHidden(d) || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
			return err
		}
		source, err := os.ReadFile(path)
		for _, line := range advice.FindAllString(string(source), -1) {
			found++
			if !strings.Contains(line, "--fence") && !strings.Contains(line, "--dry-run") {
				t.Errorf("%s: use explain.BreakCommand in %s", path, strings.TrimSpace(line))
			}
		}
		return err
	})
	if err != nil || found == 0 {
		t.Fatalf("found %d messages that advise a break, error %v", found, err)
	}
}
