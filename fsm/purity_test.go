package fsm

import (
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// mapRanges are the functions that may range over a map. They sort what they collect, or only
// check it. The functions unsorted and Unrenewed are exceptions: their callers sort the result if the
// order matters.
var mapRanges = map[string]bool{"Origins": true, "FindOrigins": true, "checkOrigins": true, "claims": true, "sortedCycles": true, "suspects": true, "checkIndexes": true, "unsorted": true, "Unrenewed": true, "partQueues": true, "queuesUnder": true}

// TestPackageIsDeterministic searches the source for things that would make replicas differ,
// such as clocks, goroutines, floats and the order of maps.
func TestPackageIsDeterministic(t *testing.T) {
	forbidden := map[string]bool{
		"time": true, "os": true, "io": true, "net": true, "sync": true, "context": true, "log": true,
		"math/rand": true, "math/rand/v2": true, "crypto/rand": true, "runtime": true, "unsafe": true, "reflect": true, "maps": true,
	}
	paths, err := filepath.Glob("*.go")
	if err != nil {
		t.Fatal(err)
	}
	files := 0
	maps := mapNames(t, paths)
	if len(maps) < 5 {
		t.Fatalf("found only the maps %v, want at least 5", maps)
	}
	for _, path := range paths {
		if strings.HasSuffix(path, "_test.go") {
			continue
		}
		files++
		pure := []string{"github.com/lockerd/lockerd/internal/ident", "github.com/lockerd/lockerd/internal/request", "github.com/lockerd/lockerd/internal/share"}
		set := token.NewFileSet()
		file, err := parser.ParseFile(set, path, nil, 0)
		if err != nil {
			t.Fatal(err)
		}
		for _, imp := range file.Imports {
			name, _ := strconv.Unquote(imp.Path.Value)
			if path == "pagedlist.go" && name == "sync/atomic" {
				continue // for the marks of readers, which change no result: see TestRenewalInPlaceIsInvisible
			}
			if first, _, _ := strings.Cut(name, "/"); forbidden[name] || forbidden[first] || strings.Contains(first, ".") && !slices.Contains(pure, name) {
				t.Errorf("%s imports %s, which this package must not", path, name)
			}
		}
		for _, decl := range file.Decls {
			if d, ok := decl.(*ast.GenDecl); ok && d.Tok == token.VAR {
				for _, spec := range d.Specs {
					for _, name := range spec.(*ast.ValueSpec).Names {
						if !strings.HasPrefix(name.Name, "err") && !strings.HasPrefix(name.Name, "Err") && name.Name != "commands" {
							t.Errorf("%s: package variable %s, want only errors and the table of commands", path, name.Name)
						}
					}
				}
			}
			f, ok := decl.(*ast.FuncDecl)
			if !ok {
				continue
			}
			ast.Inspect(f, func(n ast.Node) bool {
				where := func() token.Position { return set.Position(n.Pos()) }
				switch n := n.(type) {
				case *ast.GoStmt, *ast.SelectStmt, *ast.ChanType, *ast.SendStmt:
					t.Errorf("%v: goroutines and channels are not allowed", where())
				case *ast.BasicLit:
					if n.Kind == token.FLOAT {
						t.Errorf("%v: floating-point numbers are not allowed", where())
					}
				case *ast.RangeStmt:
					if sel, ok := n.X.(*ast.SelectorExpr); ok && maps[sel.Sel.Name] && !mapRanges[f.Name.Name] {
						t.Errorf("%v: %s ranges over a map, whose order is random", where(), f.Name.Name)
					}
				}
				return true
			})
		}
	}
	if files < 10 {
		t.Errorf("checked only %d files, want at least 10", files)
	}
}

// mapNames returns the names of the struct fields that are maps.
func mapNames(t *testing.T, paths []string) map[string]bool {
	names := map[string]bool{}
	for _, path := range paths {
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, 0)
		if err != nil {
			t.Fatal(err)
		}
		if strings.HasSuffix(path, "_test.go") {
			continue
		}
		ast.Inspect(file, func(n ast.Node) bool {
			if field, ok := n.(*ast.Field); ok {
				if _, ok := field.Type.(*ast.MapType); ok {
					for _, name := range field.Names {
						names[name.Name] = true
					}
				}
			}
			return true
		})
	}
	return names
}
