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

// A reworded message must not change what a program does, and a user's name in a message must not either.
func TestNoProgramSearchesTheTextOfAnError(t *testing.T) {
	testenv.Sequential(t)
	excused := map[string]string{
		"cluster/internal/access/agents.go":     "the refusal comes from another node as mere text",
		"cluster/internal/diskwatch/compact.go": "the error of package raft has no type",
		"cluster/internal/gossip/gossip.go":     "package memberlist does not wrap the error",
	}
	search := regexp.MustCompile(`(?:strings\.(?:Contains|Has|Cut|Index)\w*|\.(?:Match|Find)\w*)\([\w.]+\.Error\(\).*`)
	harness := regexp.MustCompile(`^(?:bench|jepsen|systest|internal/test)/|_test\.go$`)
	err := filepath.WalkDir(".", func(path string, d fs.DirEntry, err error) error {
		if err != nil || isHidden(d) || !strings.HasSuffix(path, ".go") || harness.MatchString(path) {
			return err
		}
		source, err := os.ReadFile(path)
		if found := search.Find(source); found != nil {
			if excused[path] == "" {
				t.Errorf("%s: give the error a type, in place of %s", path, found)
			}
			delete(excused, path)
		}
		return err
	})
	if err != nil || len(excused) > 0 {
		t.Fatalf("found no search in %v, error %v", excused, err)
	}
}
