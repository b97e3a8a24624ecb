// Package testtable lists the commands of the lock table, for the tests that must know each of them.
package testtable

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var kindMethod = regexp.MustCompile(`(?m)^func \((?:\w+ )?(\w+)\) kind\(\) byte`)

// Commands returns the sorted names of the types that implement schema.Command. It reads them from the
// source files that match the pattern, so a new command is listed at once.
func Commands(t testing.TB, pattern string) (names []string) {
	t.Helper()
	files, err := filepath.Glob(pattern)
	if err != nil {
		t.Fatal(err)
	}
	for _, file := range files {
		if strings.HasSuffix(file, "_test.go") {
			continue
		}
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for _, match := range kindMethod.FindAllSubmatch(text, -1) {
			names = append(names, string(match[1]))
		}
	}
	if !slices.Contains(names, "Acquire") {
		t.Fatalf("cannot find the commands of the lock table in %s: has their method kind changed?", pattern)
	}
	slices.Sort(names)
	return names
}
