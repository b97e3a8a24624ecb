package lockerd_test

import (
	"go/ast"
	"go/build"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"os/exec"
	"slices"
	"strings"
	"testing"
)

// pure lists the packages that fsm may import. They bring no clock, I/O or random numbers into it.
var pure = []string{
	"bytes", "cmp", "container/heap", "encoding/binary", "errors", "fmt", "hash/crc32", "hash/fnv",
	"iter", "maps", "math", "math/bits", "slices", "sort", "strconv", "strings", "unicode/utf8",
	module + "/internal/ident", module + "/internal/request", module + "/internal/share",
}

// The lock table must depend only on the log's entries. Map order, goroutines, channels and
// package variables could make the table depend on something else.
func TestFSMIsDeterministic(t *testing.T) {
	checkDeterministic(t, "fsm")
	checkDeterministic(t, "internal/ident")
	checkDeterministic(t, "internal/request")
	checkDeterministic(t, "internal/share")
}

func checkDeterministic(t *testing.T, dir string) {
	fset := token.NewFileSet()
	var files []*ast.File
	for _, name := range packages(t)[dir] {
		if strings.HasSuffix(name, "_test.go") {
			continue
		}
		f, err := parser.ParseFile(fset, name, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		files = append(files, f)
		for _, spec := range f.Imports {
			path := strings.Trim(spec.Path.Value, `"`)
			readersMarks := path == "sync/atomic" && name == "fsm/pagedlist.go" // see TestRenewalInPlaceIsInvisible
			if !slices.Contains(pure, path) && !readersMarks {
				t.Errorf("%s imports %s, which is not known to be pure", name, spec.Path.Value)
			}
		}
	}
	if len(files) == 0 {
		t.Fatal("found no Go files in", dir)
	}
	for _, v := range nondeterminism(t, fset, files) {
		t.Errorf("%s: %s", fset.Position(v.pos), v.what)
	}
}

func TestNondeterminismIsFound(t *testing.T) {
	const src = `package p
import "errors"
var ErrFine = errors.New("fine")
var counter int
func f(m map[int]int, c chan int) { for range m { counter += 1.0 }; go f(m, c) }`
	fset := token.NewFileSet()
	f, err := parser.ParseFile(fset, "p.go", src, parser.SkipObjectResolution)
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for _, v := range nondeterminism(t, fset, []*ast.File{f}) {
		got = append(got, v.what)
	}
	for _, want := range []string{"a goroutine", "a channel", "a floating-point number", "a range over a map in f", "a package variable: counter"} {
		if !slices.ContainsFunc(got, func(s string) bool { return strings.HasPrefix(s, want) }) {
			t.Errorf("got the violations %q, want %q among them", got, want)
		}
	}
	if len(got) != 5 {
		t.Errorf("got %d violations, want 5: %q", len(got), got)
	}
}

type violation struct {
	pos  token.Pos
	what string
}

// orderFree lists the functions of fsm that may range over a map, with the reason why the iteration
// order does not matter.
var orderFree = map[string]string{
	"Origins":      "it sorts the result",
	"partQueues":   "it sorts the result",
	"queuesUnder":  "it sorts the result",
	"mayReturn":    "it only says whether a search can be skipped, and in any order the same",
	"mayHaveCycle": "like mayReturn",
	"subtract":     "sums do not depend on the order",
	"FindOrigins":  "it sorts the result",
	"sortedCycles": "it sorts the result",
	"Equal":        "it only compares",
	"largest":      "it breaks ties by name",
	"suspects":     "it sorts the result",
	"checkOrigins": "it only counts",
	"checkIndexes": "it only adds up numbers",
	"claims":       "its result is sorted by age",
	"Unrenewed":    "the table sorts its result",
	"unsorted":     "its callers sort the result, or treat each element by itself",
}

// nondeterminism finds the code that could make the lock table depend on more than the log.
func nondeterminism(t *testing.T, fset *token.FileSet, files []*ast.File) []violation {
	t.Helper()
	info := &types.Info{Types: map[ast.Expr]types.TypeAndValue{}}
	// The importer reads the standard library, but a test built with -trimpath does not know GOROOT.
	goroot, err := exec.Command("go", "env", "GOROOT").Output()
	if err != nil {
		t.Fatal(err)
	}
	build.Default.GOROOT = strings.TrimSpace(string(goroot))
	conf := types.Config{Importer: importer.ForCompiler(fset, "source", nil)}
	pkg, err := conf.Check("p", fset, files, info)
	if err != nil {
		t.Fatal(err)
	}
	var found []violation
	errorType := types.Universe.Lookup("error").Type()
	for _, f := range files {
		var in string // the current function
		ast.Inspect(f, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.FuncDecl:
				in = n.Name.Name
			case *ast.GoStmt:
				found = append(found, violation{n.Pos(), "a goroutine"})
			case *ast.ChanType:
				found = append(found, violation{n.Pos(), "a channel"})
			case *ast.BasicLit:
				if n.Kind == token.FLOAT {
					found = append(found, violation{n.Pos(), "a floating-point number"})
				}
			case *ast.RangeStmt:
				if _, ok := info.Types[n.X].Type.Underlying().(*types.Map); ok && orderFree[in] == "" {
					found = append(found, violation{n.Pos(), "a range over a map in " + in + ": sort its keys, or say in orderFree why the order does not matter"})
				}
			}
			return true
		})
	}
	for _, name := range pkg.Scope().Names() {
		v, ok := pkg.Scope().Lookup(name).(*types.Var)
		if ok && v.Type() != errorType && name != "commands" { // Go has no constant tables
			found = append(found, violation{v.Pos(), "a package variable: " + name})
		}
	}
	return found
}
