package main

import (
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

func TestTablesFitTheCheckout(t *testing.T) {
	testenv.Sequential(t)
	t.Chdir("../..")
	tracked, err := gitPaths("ls-files", "-z")
	if err != nil || len(tracked) == 0 {
		t.Skip("this is not a checkout of git")
	}
	files, err := gitPaths("ls-files", "-z", "--cached", "--others", "--exclude-standard")
	must(t, err)
	whole, err := loadTree(os.DirFS("."), files)
	must(t, err)

	t.Run("hidden inputs are listed", func(t *testing.T) {
		unclear := map[string]bool{}
		for dir, p := range whole.packages {
			for _, d := range p.decls {
				if d.unclear && !slices.Contains(readEverything, dir) {
					unclear[d.file] = true
				}
			}
		}
		for file := range hiddenInputs {
			if !unclear[file] {
				t.Errorf("%s hides no input: remove it from hiddenInputs in scripts/check/tables.go", file)
			}
			delete(unclear, file)
		}
		for file := range unclear {
			t.Errorf("cannot tell what %s reads or builds: add it to hiddenInputs in scripts/check/tables.go", file)
		}
	})

	t.Run("each path exists", func(t *testing.T) {
		lists := slices.Concat([]string{systemTests}, readEverything, portedPrograms)
		for _, inputs := range hiddenInputs {
			lists = append(lists, inputs)
		}
		for _, r := range slices.Concat(linters, suites) {
			lists = append(lists, r.paths, r.except)
		}
		for pattern := range strings.FieldsSeq(strings.Join(lists, " ")) {
			if !slices.ContainsFunc(files, func(file string) bool { return covers(pattern, file) }) {
				t.Errorf("%s matches no file: correct scripts/check/tables.go", pattern)
			}
		}
	})

	t.Run("each file has a check", func(t *testing.T) {
		var changes []change
		for _, file := range slices.DeleteFunc(tracked, isGo) {
			changes = append(changes, change{path: file})
		}
		for _, file := range makePlan(choose(whole, changes), "", hasAll).unknown {
			t.Errorf("no check knows %s: add a rule to scripts/check/tables.go", file)
		}
	})

	t.Run("each helper that builds is known", func(t *testing.T) {
		var helpers []string
		for _, d := range whole.packages["internal/test/testenv"].decls {
			builds := d.unclear || slices.ContainsFunc(d.uses, func(name string) bool { return slices.Contains(buildHelpers, name) })
			if builds && !isTest(d.file) {
				helpers = append(helpers, d.names...)
			}
		}
		slices.Sort(helpers)
		if !slices.Equal(helpers, buildHelpers) {
			t.Errorf("testenv builds programs in %v, but buildHelpers has %v", helpers, buildHelpers)
		}
	})

	t.Run("the ported programs are those of make ports", func(t *testing.T) {
		text, err := os.ReadFile("scripts/vet-ports")
		must(t, err)
		if want := "programs=(./" + strings.Join(portedPrograms, " ./") + ")"; !strings.Contains(string(text), want) {
			t.Errorf("scripts/vet-ports lacks %s: correct portedPrograms in scripts/check/tables.go", want)
		}
	})

	t.Run("the Makefile has the variables", func(t *testing.T) {
		text, err := os.ReadFile("Makefile")
		must(t, err)
		p := planner{makefile: string(text)}
		for _, name := range []string{"GOFUMPT", "STATICCHECK", "FUZZTIME"} {
			if p.variable(name) == "" {
				t.Errorf("the Makefile does not set %s", name)
			}
		}
	})
}
