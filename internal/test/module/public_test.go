package module_test

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// The public packages are those that make apidiff compares.
func TestOnlyPublicPackagesPromiseTheirNames(t *testing.T) {
	script, err := os.ReadFile("scripts/apidiff")
	list := regexp.MustCompile(`for package in ([^;]+);`).FindSubmatch(script)
	if list == nil {
		t.Fatal("cannot read the list of public packages: ", err)
	}
	public, found := strings.Fields(string(list[1])), 0
	for dir, files := range packages(t) {
		if slices.Contains(strings.Split(dir, "/"), "internal") {
			continue
		}
		for _, name := range files {
			f := parse(t, name)
			if f.Doc == nil || f.Name.Name == "main" || strings.HasSuffix(name, "_test.go") {
				continue
			}
			isPublic := slices.Contains(public, dir)
			if isPublic {
				found++
			}
			if warns := strings.Contains(strings.Join(strings.Fields(f.Doc.Text()), " "), "names may change"); warns == isPublic {
				t.Errorf("%s: the package comment says that its names may change: %v, want %v", name, warns, !isPublic)
			}
		}
	}
	if found != len(public) {
		t.Errorf("found %d of the public packages %v", found, public)
	}
}
