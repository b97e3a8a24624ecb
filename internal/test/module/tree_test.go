package module_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// This file finds the sources for the other tests, so that none of them needs a list of files.

func parse(t *testing.T, name string) *ast.File {
	t.Helper()
	f, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.ParseComments|parser.SkipObjectResolution)
	if err != nil {
		t.Fatal(err)
	}
	return f
}

// packages returns the Go files of each directory below the module's root. The keys are
// directories, the values are paths.
func packages(t *testing.T) tree {
	t.Helper()
	all := tree{}
	err := filepath.WalkDir(".", func(path string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && (d.Name() == "testdata" || path != "." && isHidden(d)):
			return fs.SkipDir
		case !d.IsDir() && !isHidden(d) && strings.HasSuffix(path, ".go"):
			dir := filepath.ToSlash(filepath.Dir(path))
			all[dir] = append(all[dir], path)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	if len(all) < 3 {
		t.Fatalf("found only the packages %v", slices.Sorted(maps.Keys(all)))
	}
	return all
}

// tablePackages returns fsm and all packages below it, so that a new part of the lock table is checked at once.
func tablePackages(t *testing.T) []string {
	t.Helper()
	dirs := packages(t).matching("./fsm/...")
	if len(dirs) == 0 {
		t.Fatal("found no package of the lock table")
	}
	return dirs
}

// isHidden reports whether the name begins with a dot. Emacs marks an edited file with a dangling link of such a name.
func isHidden(d fs.DirEntry) bool { return strings.HasPrefix(d.Name(), ".") }

// A tree is the result of packages.
type tree map[string][]string

// code returns the files of some packages, without their tests. A package that has no code fails the test.
func (all tree) code(t *testing.T, dirs ...string) (files []string) {
	t.Helper()
	for _, dir := range dirs {
		own := slices.DeleteFunc(slices.Clone(all[dir]), func(name string) bool { return strings.HasSuffix(name, "_test.go") })
		if len(own) == 0 {
			t.Fatal("found no Go files in", dir)
		}
		files = append(files, own...)
	}
	return files
}

// linked returns the roots, and the packages of this module that they import on any system, directly or not. The
// search leaves out the packages in except, and does not follow their imports.
func (all tree) linked(t *testing.T, roots []string, except ...string) []string {
	t.Helper()
	dirs := slices.Clone(roots)
	for i := 0; i < len(dirs); i++ {
		for _, imported := range all.imports(t, dirs[i]) {
			dir, isOurs := strings.CutPrefix(imported, module+"/")
			if isOurs && !slices.Contains(dirs, dir) && !slices.Contains(except, dir) {
				dirs = append(dirs, dir)
			}
		}
	}
	return dirs
}

// imports returns the paths that the code of a package imports.
func (all tree) imports(t *testing.T, dir string) (paths []string) {
	t.Helper()
	for _, name := range all.code(t, dir) {
		f, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.ImportsOnly)
		if err != nil {
			t.Fatal(err)
		}
		for _, spec := range f.Imports {
			paths = append(paths, strings.Trim(spec.Path.Value, `"`))
		}
	}
	return paths
}

// matching returns the sorted packages that the patterns select.
func (all tree) matching(p patterns) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(all)), func(dir string) bool { return !p.match("./" + dir) })
}

// programs returns the names of the programs in cmd.
func (all tree) programs(t *testing.T) (names []string) {
	t.Helper()
	for _, dir := range all.matching("./cmd/...") {
		if path.Dir(dir) == "cmd" {
			names = append(names, path.Base(dir))
		}
	}
	if len(names) == 0 {
		t.Fatal("found no program in cmd")
	}
	return names
}

// plant makes a small module the current directory of the test. In its files, @ stands for the path of the module.
func plant(t *testing.T, files map[string]string) tree {
	t.Helper()
	t.Chdir(t.TempDir())
	for name, text := range files {
		err := os.MkdirAll(path.Dir(name), 0o700)
		if err == nil {
			err = os.WriteFile(name, []byte(strings.ReplaceAll(text, "@", module+"/")), 0o600)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	return packages(t)
}

func TestLinkedPackagesAreFound(t *testing.T) {
	all := plant(t, map[string]string{
		"a/a.go":        `package a; import ("fmt"; "@b"; "@mixed")`,
		"a/a_test.go":   `package a; import "@helper"`,
		"b/b_darwin.go": `package b; import "@c"`,
		"c/c.go":        `package c`,
		"mixed/m.go":    `package mixed; import "@helper"`,
	})
	if got := all.linked(t, []string{"a"}, "mixed"); !slices.Equal(got, []string{"a", "b", "c"}) {
		t.Errorf("got %q, want a, b and c", got)
	}
}
