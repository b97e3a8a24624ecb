package module_test

import (
	"go/ast"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

// pure lists the packages that pure code may use freely. They bring no clock, I/O or random numbers into it.
var pure = []string{
	"bytes", "cmp", "container/heap", "encoding/binary", "errors", "fmt", "hash/crc32", "hash/fnv",
	"iter", "maps", "math", "math/bits", "slices", "sort", "strconv", "strings", "unicode/utf8",
	module + "/internal/rules/fact", module + "/internal/rules/ident", module + "/internal/rules/request", module + "/internal/rules/share", module + "/internal/rules/warning",
}

func isPure(path string) bool {
	return slices.Contains(pure, path) || isOfTable(strings.TrimPrefix(path, module+"/"))
}

// pureFunctions lists what pure code may call in any other package. It may also use the types and
// constants of such a package.
var pureFunctions = []string{
	"time.UnixMilli", "regexp.MustCompile",
	"maphash.Comparable", "maphash.MakeSeed", // only for fsm/index.go, where the seed decides no more than that of a map
	"hosts.DepartureRecord", "hosts.GroupsBy", "hosts.UptimeIn", "liveness.AwaitsSync", "liveness.KeyOf",
	"tie.Abandoned", "tie.Judge", "transport.Excerpt", "transport.FromUTF8",
}

// The lock table must depend only on the log's entries. Map order, goroutines, channels and
// package variables could make the table depend on something else.
func TestFSMIsDeterministic(t *testing.T) {
	testenv.Sequential(t)
	for _, dir := range append(tablePackages(t), "internal/rules/fact", "internal/rules/ident", "internal/rules/request", "internal/rules/share", "internal/rules/warning") {
		fset, files := checkDeterministic(t, dir)
		for _, f := range files {
			name := fset.File(f.Pos()).Name()
			for _, spec := range f.Imports {
				path := strings.Trim(spec.Path.Value, `"`)
				readersMarks := path == "sync/atomic" && name == "fsm/pagedlist.go" // see TestRenewalInPlaceIsInvisible
				seedsIndex := path == "hash/maphash" && name == "fsm/index.go"      // like the seed of a map
				if !isPure(path) && !readersMarks && !seedsIndex {
					t.Errorf("%s imports %s, which is not known to be pure", name, spec.Path.Value)
				}
			}
		}
	}
}

// The leader's and the holder's parts of the rule of evidence must depend only on their events. Otherwise
// the scripts and the simulation would test something else than what runs on a farm.
func TestRulesOfLeaderAndHolderAreDeterministic(t *testing.T) {
	testenv.Sequential(t)
	for _, dir := range []string{"cluster/internal/evidence", "internal/holding/herd", "internal/holding/holder", "internal/rules/holdtime"} {
		checkDeterministic(t, dir)
	}
}

func checkDeterministic(t *testing.T, dir string) (fset *token.FileSet, files []*ast.File) {
	fset = token.NewFileSet()
	for _, name := range packages(t)[dir] {
		if strings.HasSuffix(name, "_test.go") {
			continue
		}
		f, err := parser.ParseFile(fset, name, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		files = append(files, f)
	}
	if len(files) == 0 {
		t.Fatal("found no Go files in", dir)
	}
	for _, v := range nondeterminism(t, fset, files) {
		t.Errorf("%s: %s", fset.Position(v.pos), v.what)
	}
	return fset, files
}

func TestNondeterminismIsFound(t *testing.T) {
	const src = `package p
import ("errors"; "time")
var ErrLate = errors.New(time.Now().String() + time.Second.String())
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
	for _, want := range []string{"a goroutine", "a channel", "a floating-point number", "a range over a map in f", "a package variable: counter", "a use of time.Now"} {
		if !slices.ContainsFunc(got, func(s string) bool { return strings.HasPrefix(s, want) }) {
			t.Errorf("got the violations %q, want %q among them", got, want)
		}
	}
	if len(got) != 6 {
		t.Errorf("got %d violations, want 6: %q", len(got), got)
	}
}

type violation struct {
	pos  token.Pos
	what string
}

// orderFree lists the functions that may range over a map, with the reason why the iteration
// order does not matter.
var orderFree = map[string]string{
	"Origins":           "it sorts the result",
	"each":              "the table never calls it, and its callers break ties by ticket",
	"partQueues":        "it sorts the result",
	"queuesUnder":       "it sorts the result",
	"mayReturn":         "it only says whether a search can be skipped, and in any order the same",
	"mayHaveCycle":      "like mayReturn",
	"subtract":          "sums do not depend on the order",
	"FindOrigins":       "it sorts the result",
	"FirstsAtCap":       "it sorts the result",
	"sortedCycles":      "it sorts the result",
	"Equal":             "it only compares",
	"largest":           "it breaks ties by name",
	"suspects":          "it sorts the result",
	"checkOrigins":      "it only counts",
	"checkSequels":      "it only compares counts",
	"checkIndexes":      "it only adds up numbers",
	"claims":            "its result is sorted by age",
	"Unrenewed":         "the table sorts its result",
	"Book.All":          "its callers sort the result, or treat each element by itself",
	"Book.Of":           "its callers sort the result, or treat each element by itself",
	"Book.Locks":        "its caller sorts the result",
	"HoldsWithWarnings": "the table never calls it, and its caller treats each element by itself",
	"closeJob":          "it sorts the elements",
	"shareSchedule":     "it changes each job that it finds by itself",
	"TakeBackLost":      "it treats each element by itself",
	"isAway":            "it only says whether any element matches",
	"formerPrograms":    "its callers treat each element by itself",
	"repeatedJob":       "it returns a name only if all elements agree",
	"countForCap":       "it treats each element by itself",
	"setAbsence":        "it treats each element by itself",
	"recheckUsers":      "it only fills a set",
	"singleOutFirsts":   "it treats each element by itself, and applyCap sorts the loose waiters",
	"hasReachableOuter": "it only says whether any element matches",
	"pioneers":          "its caller puts the result into a set",
	"takeChanges":       "applyCap sorts the waiters, and treats each cohort by itself",
	"takeTurning":       "like takeChanges",
	"heldBackBehind":    "it only adds up numbers",
	"hasSumsOf":         "it only compares counts",
	"departed":          "it sorts the result",
	"markClones":        "it treats each element by itself",
	"Links.apply":       "it sorts the result",
}

// nondeterminism finds the code that could make a package depend on more than its input.
func nondeterminism(t *testing.T, fset *token.FileSet, files []*ast.File) []violation {
	t.Helper()
	info := &types.Info{Types: map[ast.Expr]types.TypeAndValue{}, Uses: map[*ast.Ident]types.Object{}}
	conf := types.Config{Importer: compiledImports(t, fset, files)}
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
				if n.Recv != nil && slices.Contains([]string{"apply", "All", "Of", "Locks"}, in) { // many types have these methods
					in = receiver(n).Name + "." + in
				}
			case *ast.Ident:
				if name := impureName(pkg, info.Uses[n]); name != "" {
					found = append(found, violation{n.Pos(), "a use of " + name + ", which is not known to be pure"})
				}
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
		constant := name == "commands" || name == "plainName" // Go has no constant tables or patterns
		if ok && v.Type() != errorType && !constant {
			found = append(found, violation{v.Pos(), "a package variable: " + name})
		}
	}
	return found
}

// impureName returns the name of a function or variable of another package that pure code must not
// use. For any other object, it returns "".
func impureName(user *types.Package, object types.Object) string {
	switch object.(type) {
	case *types.Func, *types.Var:
	default:
		return ""
	}
	from := object.Pkg()
	foreign := from != nil && from != user && object.Parent() == from.Scope()
	if !foreign || isPure(from.Path()) {
		return ""
	}
	name := from.Name() + "." + object.Name()
	if slices.Contains(pureFunctions, name) {
		return ""
	}
	return name
}

// compiledImports returns an importer for the imports of the files. It reads them from the build cache.
func compiledImports(t *testing.T, fset *token.FileSet, files []*ast.File) types.Importer {
	t.Helper()
	list := exec.Command("go", "list", "-trimpath", "-export", "-f", "{{.ImportPath}} {{.Export}}")
	for _, f := range files {
		for _, spec := range f.Imports {
			list.Args = append(list.Args, strings.Trim(spec.Path.Value, `"`))
		}
	}
	list.Stderr = os.Stderr
	out, err := list.Output()
	if err != nil {
		t.Fatal(err)
	}
	exports := make(map[string]string)
	for line := range strings.Lines(string(out)) {
		path, file, _ := strings.Cut(strings.TrimSpace(line), " ")
		exports[path] = file
	}
	return importer.ForCompiler(fset, "gc", func(path string) (io.ReadCloser, error) { return os.Open(exports[path]) })
}
