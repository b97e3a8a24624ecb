package main

import (
	"bytes"
	"errors"
	"go/ast"
	"go/build"
	"go/parser"
	"go/token"
	"io"
	"io/fs"
	"path"
	"slices"
	"strings"
)

const modulePath = "github.com/lockerd/lockerd/"

// faultTag is the build tag of the tests that only make jepsen runs.
const faultTag = "jepsen"

// A tree has the sources of a checkout. Unlike go list, it has all modules, and the programs in testdata.
type tree struct {
	packages map[string]*pkg   // by folder
	modules  []string          // their folders
	python   map[string]string // the text of each Python file
}

// A pkg is a Go package with its tests, as Linux builds it without tags.
type pkg struct {
	dir                  string
	isProgram            bool
	hasTagged            bool     // it has files that need faultTag
	imports, testImports []string // folders
	taggedImports        []string // of the files that need faultTag
	portImports          []string // on macOS and FreeBSD, without the tests
	embeds               []string
	decls                []*decl
}

func isGo(file string) bool   { return strings.HasSuffix(file, ".go") }
func isTest(file string) bool { return strings.HasSuffix(file, "_test.go") }

func hasFolder(file, name string) bool { return slices.Contains(strings.Split(file, "/"), name) }

// everything is the pattern that covers all files.
const everything = "*"

// covers reports whether a pattern of path.Match matches the file, or a folder above it. It may lack the
// ending of a page, which some tests append.
func covers(pattern, file string) bool {
	for name := file; name != "."; name = path.Dir(name) {
		if matched, _ := path.Match(pattern, name); matched {
			return true
		}
	}
	return pattern+".md" == file
}

func anyCovers(patterns []string, file string) bool {
	return slices.ContainsFunc(patterns, func(pattern string) bool { return covers(pattern, file) })
}

func loadTree(checkout fs.FS, files []string) (*tree, error) {
	t := &tree{packages: map[string]*pkg{}, python: map[string]string{}}
	for _, file := range files {
		if !slices.Contains([]string{".go", ".mod", ".py"}, path.Ext(file)) {
			continue
		}
		text, err := fs.ReadFile(checkout, file)
		switch {
		case errors.Is(err, fs.ErrNotExist):
			continue // git lists a deleted file until the deletion is staged
		case err != nil:
			return nil, err
		case path.Base(file) == "go.mod":
			t.modules = append(t.modules, path.Dir(file))
		case path.Ext(file) == ".py":
			t.python[file] = string(text)
		case isGo(file):
			err = t.addGoFile(file, text)
			if err != nil {
				return nil, err
			}
		}
	}
	slices.Sort(t.modules)
	return t, nil
}

func (t *tree) addGoFile(file string, text []byte) error {
	syntax, err := parser.ParseFile(token.NewFileSet(), file, text, parser.ParseComments)
	if err != nil {
		return err
	}
	isGenerator := !buildsOn("linux", file, text) && buildsOn("linux", file, text, "ignore")
	if isGenerator {
		return nil // it belongs to no package
	}
	dir := path.Dir(file)
	if t.packages[dir] == nil {
		t.packages[dir] = &pkg{dir: dir}
	}
	p := t.packages[dir]
	imports := ourImports(syntax)
	if !isTest(file) && (buildsOn("darwin", file, text) || buildsOn("freebsd", file, text)) {
		p.portImports = append(p.portImports, imports...)
	}
	if !buildsOn("linux", file, text) {
		if buildsOn("linux", file, text, faultTag) {
			p.hasTagged, p.taggedImports = true, append(p.taggedImports, imports...)
		}
		return nil
	}
	p.isProgram = p.isProgram || syntax.Name.Name == "main"
	if isTest(file) {
		p.testImports = append(p.testImports, imports...)
	} else {
		p.imports = append(p.imports, imports...)
	}
	for _, group := range syntax.Comments {
		for _, comment := range group.List {
			if patterns, ok := strings.CutPrefix(comment.Text, "//go:embed "); ok {
				for pattern := range strings.FieldsSeq(patterns) {
					p.embeds = append(p.embeds, path.Join(dir, strings.TrimPrefix(strings.Trim(pattern, "\"`"), "all:")))
				}
			}
		}
	}
	p.decls = append(p.decls, declsOf(file, syntax)...)
	return nil
}

func ourImports(syntax *ast.File) (dirs []string) {
	for _, spec := range syntax.Imports {
		if dir, ours := strings.CutPrefix(stringOf(spec.Path), modulePath); ours {
			dirs = append(dirs, dir)
		}
	}
	return dirs
}

func buildsOn(system, file string, text []byte, tags ...string) bool {
	target := build.Default
	target.GOOS, target.BuildTags = system, tags
	target.OpenFile = func(string) (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(text)), nil }
	matches, err := target.MatchFile(path.Split(file))
	return matches || err != nil // vet reports the error
}

func (t *tree) moduleOf(dir string) string {
	for dir != "." && !slices.Contains(t.modules, dir) {
		dir = path.Dir(dir)
	}
	return dir
}

// ported returns the packages that make ports compiles.
func (t *tree) ported() (dirs []string) {
	for queue := slices.Clone(portedPrograms); len(queue) > 0; queue = queue[1:] {
		if slices.Contains(dirs, queue[0]) {
			continue
		}
		dirs = append(dirs, queue[0])
		if p := t.packages[queue[0]]; p != nil {
			queue = append(queue, p.portImports...)
		}
	}
	return dirs
}

// needs returns the packages that p imports, and the programs that it builds for the tests of other packages.
func (p *pkg) needs() []string {
	dirs := slices.Clone(p.imports)
	for _, d := range p.decls {
		if !isTest(d.file) {
			dirs = append(dirs, d.programs...)
		}
	}
	return dirs
}

// importsAnywhere reports whether the code or the tests of p import a package directly.
func (p *pkg) importsAnywhere(dir string) bool {
	return slices.Contains(p.imports, dir) || slices.Contains(p.testImports, dir)
}

// tests returns the names of the tests, fuzz targets and examples, in the order of their files.
func (p *pkg) tests() (names []string) {
	for _, d := range p.decls {
		if d.isTestFunc() {
			names = append(names, d.names[0])
		}
	}
	return names
}
