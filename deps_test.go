// Package lockerd_test checks rules for the whole module.
package lockerd_test

import (
	"go/ast"
	"go/build"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"maps"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
)

const module = "github.com/lockerd/lockerd"

// layer says which packages a package may import. Test files may import anything.
type layer struct {
	ours    []string // packages of this module; nil means none; "dir/..." means dir and all below it
	modules []string // other modules; nil means none; "*" means all
	std     []string // packages of the standard library; nil means all
	why     string
}

// layers maps each directory to its rule. The key "dir/..." gives the rule for all directories below
// dir that have no entry of their own. In such a key, dir must be a top-level directory.
var layers = map[string]layer{
	"fsm": {
		std: []string{
			"bytes", "cmp", "container/heap", "encoding/binary", "errors", "fmt", "hash/crc32", "hash/fnv",
			"iter", "maps", "math", "math/bits", "slices", "sort", "strconv", "strings", "unicode/utf8",
		},
		why: "every replica must get the same table from the same log, so it uses no clock, I/O, goroutines or random numbers",
	},
	"transport": {
		ours:    []string{"internal/jsonname"},
		modules: []string{"golang.org/x/sys"},
		why:     "it has the protocol and the connections, but does not know the lock table",
	},
	"transport/pipenet": {why: "it replaces sockets in simulations of all other packages"},
	"pidprobe": {
		ours:    []string{"internal/bsdproc", "internal/procfs", "internal/services"},
		modules: []string{"golang.org/x/sys"},
		why:     "it watches processes without knowing about locks: pidstat runs without a cluster",
	},
	"freezer": {
		ours:    []string{"internal/procfs", "freezer/checkpoint/self"},
		modules: []string{"golang.org/x/sys", "github.com/checkpoint-restore/go-criu"},
		why:     "it freezes its own host only; the cluster calls it by an interface",
	},
	"freezer/checkpoint": {
		ours: []string{"internal/jsonname", "internal/procfs"},
		modules: []string{
			"golang.org/x/sys", "github.com/checkpoint-restore/go-criu", "github.com/klauspost/compress", "google.golang.org/protobuf",
		},
		why: "it saves processes without knowing about locks; its callers choose the processes",
	},
	"freezer/checkpoint/self": {
		ours:    []string{"internal/batch", "internal/procfs", "freezer/checkpoint"},
		modules: []string{"golang.org/x/sys"},
		why:     "it connects a program with the server that checkpoints it, and neither needs to know about locks",
	},
	"freezer/checkpoint/fencefile": {
		ours:    []string{"internal/atomicfile"},
		modules: []string{"golang.org/x/sys"},
		why:     "it only manages a file that jobs share with lockersh and with the executor",
	},
	"freezer/checkpoint/executor": {
		ours:    []string{"internal/atomicfile", "internal/batch", "internal/jsonname", "internal/procfs", "freezer/checkpoint", "freezer/checkpoint/fencefile"},
		modules: []string{"golang.org/x/sys"},
		why:     "it acts on its own host only; it calls the lock table by an interface",
	},
	"internal/streams": {
		ours: []string{"transport"},
		why:  "it carries bytes for the client and the server",
	},
	"job": {
		ours:    []string{"internal/bsdproc", "internal/procfs"},
		modules: []string{"golang.org/x/sys"},
		why:     "it runs a command without knowing about locks",
	},
	"internal/keys":          {why: "clients and nodes share it, and it has only cryptography of the standard library"},
	"internal/keys/keystest": {ours: []string{"internal/keys"}, why: "only tests use it"},
	"cluster/internal/access": {
		ours:    []string{"fsm", "internal/keys", "transport"},
		modules: []string{"github.com/hashicorp/go-hclog"},
		why:     "all ports ask it who may do what; it calls the node by functions",
	},
	"client": {
		ours:    []string{"cluster/api", "internal/keys", "internal/services", "internal/streams", "pidprobe", "transport"},
		modules: []string{"golang.org/x/sys"},
		why:     "a program that imports the client must not also link the server",
	},
	"cluster/api": {
		ours: []string{},
		std:  []string{"encoding/json", "errors", "slices", "time"},
		why:  "a program that imports the types of the HTTP API must not link anything else",
	},
	"cluster/internal/raftnet": {
		ours:    []string{},
		modules: []string{"github.com/hashicorp/go-hclog", "github.com/hashicorp/raft"},
		why:     "it only carries Raft's messages, and counts elections",
	},
	"cluster/backup": {
		ours:    []string{"cluster/api", "cluster/internal/datadir", "cluster/internal/raftstore", "cluster/internal/replica", "cluster/internal/view", "fsm", "internal/atomicfile"},
		modules: []string{"github.com/hashicorp/go-hclog", "github.com/hashicorp/raft"},
		why:     "it works on files while no node runs",
	},
	"cluster/internal/autobackup": {
		ours:    []string{"cluster/backup", "fsm", "internal/atomicfile"},
		modules: []string{"github.com/hashicorp/go-hclog"},
		why:     "it gets the table from the node by a function",
	},
	"cluster/internal/health": {
		ours: []string{"cluster/api", "fsm", "transport"},
		why:  "it only judges the facts that the node passes to it",
	},
	"cluster/internal/successor": {
		ours:    []string{"cluster/backup", "cluster/internal/datadir", "cluster/internal/raftstore", "cluster/internal/replica", "fsm", "internal/atomicfile"},
		modules: []string{"github.com/hashicorp/go-hclog", "github.com/hashicorp/raft"},
		why:     "it writes the first data of a server before Raft starts",
	},
	"cluster/internal/peerwire": {
		ours: []string{"cluster/internal/liveness", "fsm"},
		why:  "it only says what nodes send to each other",
	},
	"cluster/internal/pending": {
		ours: []string{"cluster/internal/datadir", "fsm"},
		why:  "it only keeps track of commands and claims; the node carries them to the leader",
	},
	"cluster/internal/replica": {
		ours:    []string{"cluster/internal/feed", "fsm"},
		modules: []string{"github.com/hashicorp/raft"},
		why:     "it only applies Raft's log to the table; a recovery uses it without a node",
	},
	"cluster/internal/readindex": {
		modules: []string{"github.com/hashicorp/raft"},
		why:     "it needs only Raft's log, and calls the node by functions",
	},
	"cluster/internal/raftstore": {
		ours:    []string{"internal/atomicfile"},
		modules: []string{"github.com/hashicorp/go-hclog", "github.com/hashicorp/raft", "github.com/hashicorp/raft-boltdb/v2", "github.com/hashicorp/raft-wal", "go.etcd.io/bbolt", "golang.org/x/sys"},
		why:     "it only stores bytes for Raft",
	},
	"cluster/internal/adminhttp": {
		ours:    []string{"cluster/api", "cluster/backup", "cluster/internal/access", "cluster/internal/console", "cluster/internal/health", "cluster/internal/view", "fsm", "internal/keys", "transport"},
		modules: []string{"github.com/hashicorp/go-hclog", "github.com/prometheus/client_golang"},
		why:     "it calls the node by an interface",
	},
	"cluster/internal/clientport": {
		ours:    []string{"cluster/api", "cluster/internal/access", "cluster/internal/view", "fsm", "internal/streams", "transport"},
		modules: []string{"github.com/hashicorp/go-hclog", "golang.org/x/sys"},
		why:     "it calls the node by an interface",
	},
	"cluster/internal/console": {
		ours: []string{"cluster/api", "cluster/internal/access", "cluster/internal/view", "fsm", "transport"},
		why:  "it only reads, and calls the node by an interface",
	},
	"cluster/internal/console/consoletest": {
		ours: []string{
			"cluster/api", "cluster/internal/access", "cluster/internal/adminhttp", "cluster/internal/feed", "fsm", "internal/keys", "internal/keys/keystest",
		},
		modules: []string{"github.com/hashicorp/go-hclog"},
		why:     "only tests use it",
	},
	"cluster/internal/console/browsertest": {why: "it has only tests; it is a module of its own, so that no other package needs chromedp"},
	"cluster/internal/datadir": {
		ours:    []string{"cluster/internal/liveness", "internal/atomicfile", "pidprobe"},
		modules: []string{"github.com/hashicorp/go-hclog"},
		why:     "it only reads and writes small files, for any caller",
	},
	"cluster/internal/feed": {
		ours: []string{"fsm"},
		why:  "it only passes events on",
	},
	"cluster/internal/liveness": {
		ours:    []string{"fsm", "pidprobe"},
		modules: []string{"github.com/hashicorp/go-hclog"},
		why:     "it watches processes of this host; the node reports their deaths to the cluster",
	},
	"cluster/internal/orders": {
		ours:    []string{"cluster/api", "cluster/internal/adminhttp", "cluster/internal/liveness", "cluster/internal/view", "fsm", "pidprobe"},
		modules: []string{"github.com/hashicorp/go-hclog"},
		why:     "it carries out this node's part of an order; the node exchanges messages with the leader",
	},
	"cluster/internal/outbox": {
		ours: []string{"transport"},
		why:  "it only writes bytes to a connection",
	},
	"cluster/internal/polls": {
		ours:    []string{"cluster/internal/liveness", "fsm", "pidprobe"},
		modules: []string{"github.com/hashicorp/go-hclog"},
		why:     "it asks other hosts about processes; the node knows which server leads",
	},
	"cluster/internal/gossip": {
		ours:    []string{"fsm", "internal/keys"},
		modules: []string{"github.com/hashicorp/go-hclog", "github.com/hashicorp/memberlist"},
		why:     "it only distributes the node's data",
	},
	"cluster/internal/nodetest": {
		ours: []string{"cluster/api", "cluster/internal/feed", "cluster/internal/view", "fsm", "transport"},
		why:  "tests of the ports use it as a fake node, so it must not import package cluster",
	},
	"cluster/internal/view": {
		ours: []string{"cluster/api", "fsm", "transport"},
		why:  "it only translates the table for the HTTP API",
	},
	"cluster": {
		ours:    []string{"cluster/...", "fsm", "internal/atomicfile", "internal/keys", "transport", "pidprobe"},
		modules: []string{"*"},
		why:     "it connects the table, Raft and the network; it calls executors by an interface",
	},
	"internal/atomicfile": {why: "it only writes files"},
	"internal/batch": {
		ours: []string{"freezer/checkpoint/fencefile", "internal/atomicfile"},
		why:  "lockersh imports it, and must not link CRIU's types",
	},
	"internal/runner": {
		ours:    []string{"freezer/checkpoint", "freezer/checkpoint/fencefile", "freezer/checkpoint/self", "internal/atomicfile", "internal/batch", "job"},
		modules: []string{"golang.org/x/sys"},
		why:     "it runs and saves a command, and only gets the lock's name and fence",
	},
	"internal/explain": {
		ours: []string{"cluster/api", "transport"},
		why:  "it only makes text, for lockersh and lockctl",
	},
	"internal/local": {
		ours:    []string{"internal/procfs"},
		modules: []string{"golang.org/x/sys"},
		why:     "it only finds and starts a server; lockersh must not link that server",
	},
	"internal/jsonname": {why: "it only converts text, for several packages"},
	"internal/product":  {why: "it only has constants"},
	"internal/procfs": {
		modules: []string{"golang.org/x/sys"},
		why:     "it only reads proc(5), for many packages",
	},
	"internal/bsdproc": {
		modules: []string{"golang.org/x/sys"},
		why:     "it only asks the kernels of macOS and FreeBSD about processes",
	},
	"internal/services": {why: "it only reads services(5), for several packages"},
	"internal/testns":   {why: "only tests use it"},
	"internal/testsig":  {why: "only tests use it"},
	"getopt": {
		modules: []string{"github.com/spf13/pflag", "golang.org/x/sys"},
		why:     "it only parses command lines",
	},
	"jepsen": {why: "it only has the documentation of the packages below it"},
	"jepsen/cmd/jx": {
		ours:    []string{"jepsen/..."},
		modules: []string{"github.com/spf13/pflag", "golang.org/x/sys"},
		why:     "a checker must not share code with the program that it checks",
	},
	"jepsen/...": {
		ours:    []string{"client", "jepsen/..."},
		modules: []string{"github.com/anishathalye/porcupine", "golang.org/x/sys"},
		why:     "a checker must not share code with the program that it checks",
	},
	"scripts/manpages": {why: "it reads only the output of --help, so the pages cannot differ from it"},
	"systest": {
		ours:    []string{"client", "transport", "systest/farm"},
		modules: []string{"golang.org/x/sys"},
		why:     "it tests the programs from outside, as users run them",
	},
	"systest/farm": {
		ours:    []string{"cluster/api"},
		modules: []string{"golang.org/x/sys"},
		why:     "it runs the programs, and shares only the API's types with them",
	},
	"cmd/lockbench": {
		ours:    []string{"client", "getopt", "internal/keys", "internal/product", "pidprobe", "transport", "systest/farm"},
		modules: []string{"*"},
		why:     "it measures the programs from outside, as users run them; it needs pidprobe to name processes as clients do",
	},
	"bench": {
		ours:    []string{"client", "internal/keys", "transport", "systest/farm"},
		modules: []string{"*"},
		why:     "it measures the programs from outside, as users run them; it is a module of its own, so that no other package needs etcd",
	},
	"cmd/internal/freezing": {
		ours: []string{"freezer", "getopt"},
		why:  "it has the shared code of the commands that freeze",
	},
	"cmd/internal/columns": {
		modules: []string{"golang.org/x/sys"},
		why:     "it only lays out text",
	},
	"cmd/internal/hostcheck": {
		ours:    []string{"freezer/checkpoint", "internal/procfs"},
		modules: []string{"golang.org/x/sys"},
		why:     "it looks only at its own host, and needs no node",
	},
	"cmd/internal/getopttest": {
		ours:    []string{"getopt"},
		modules: []string{"github.com/spf13/pflag"},
		why:     "it has a test that several commands share",
	},
	"cmd/lockersh": {
		ours:    []string{"client", "freezer/checkpoint/fencefile", "getopt", "internal/batch", "internal/explain", "internal/local", "internal/procfs", "internal/product", "job", "pidprobe", "transport"},
		modules: []string{"github.com/spf13/pflag", "golang.org/x/sys"},
		why:     "it starts with every job, so it must stay small; lockersh-checkpoint has the code for checkpoints",
	},
	"cmd/lockersh-checkpoint": {
		ours: []string{"freezer/checkpoint", "getopt", "internal/batch", "internal/product", "internal/runner"},
		why:  "it only parses its arguments, and calls packages",
	},
	"cmd/...": {
		ours: []string{
			"client", "cmd/internal/columns", "cmd/internal/freezing", "cmd/internal/hostcheck",
			"cluster", "cluster/api", "cluster/backup", "fsm", "freezer", "freezer/checkpoint", "freezer/checkpoint/executor",
			"freezer/checkpoint/fencefile", "freezer/checkpoint/self", "getopt", "internal/explain", "internal/keys", "internal/local", "internal/product", "internal/procfs", "internal/services", "job", "pidprobe", "transport",
		},
		modules: []string{"*"},
		why:     "a command only parses options, calls packages and sets the exit status; shared code belongs in a package",
	},
}

func TestPackagesImportOnlyLowerLayers(t *testing.T) {
	for dir, files := range packages(t) {
		l, ok := layerOf(dir)
		if !ok {
			t.Errorf("%s has no rule in layers: add one that says what it may import, and why", dir)
			continue
		}
		for _, f := range files {
			if strings.HasSuffix(f, "_test.go") {
				continue
			}
			for _, path := range imports(t, f) {
				if !l.allows(path) {
					t.Errorf("%s imports %s, which its rule in layers does not allow: %s", f, path, l.why)
				}
			}
		}
	}
}

// This tests the rules themselves: they must refuse wrong imports.
func TestForbiddenImportsAreFound(t *testing.T) {
	for _, c := range []struct {
		dir, path string
		want      bool
	}{
		{"fsm", "time", false},
		{"fsm", "slices", true},
		{"fsm", module + "/transport", false},
		{"fsm", "golang.org/x/sys/unix", false},
		{"cluster", module + "/fsm", true},
		{"cluster", module + "/client", false},
		{"cluster", "github.com/hashicorp/memberlist", true},
		{"client", module + "/fsm", false},
		{"transport", module + "/transport/pipenet", false},
		{"cmd/lockerd", module + "/cmd/lockctl", false},
		{"cmd/lockerd", module + "/cluster", true},
		{"jepsen/checker", module + "/fsm", false},
		{"jepsen/checker", module + "/jepsen/history", true},
	} {
		l, ok := layerOf(c.dir)
		if !ok {
			t.Fatalf("%s has no rule in layers", c.dir)
		}
		if got := l.allows(c.path); got != c.want {
			t.Errorf("%s may import %s: got %v, want %v", c.dir, c.path, got, c.want)
		}
	}
}

// layerOf returns the rule for a directory.
func layerOf(dir string) (layer, bool) {
	if l, ok := layers[dir]; ok {
		return l, true
	}
	top, _, below := strings.Cut(dir, "/")
	l, ok := layers[top+"/..."]
	return l, ok && below
}

func (l layer) allows(path string) bool {
	if ours, ok := strings.CutPrefix(path, module+"/"); ok {
		return slices.ContainsFunc(l.ours, func(p string) bool {
			tree, ok := strings.CutSuffix(p, "/...")
			return p == ours || ok && within(ours, tree)
		})
	}
	if first, _, _ := strings.Cut(path, "/"); strings.Contains(first, ".") {
		return slices.ContainsFunc(l.modules, func(m string) bool { return m == "*" || within(path, m) })
	}
	return l.std == nil || slices.Contains(l.std, path)
}

func within(path, tree string) bool { return path == tree || strings.HasPrefix(path, tree+"/") }

// The lock table must depend only on the log's entries. Map order, goroutines, channels and
// package variables could make the table depend on something else.
func TestFSMIsDeterministic(t *testing.T) {
	fset := token.NewFileSet()
	var files []*ast.File
	for _, name := range packages(t)["fsm"] {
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
		t.Fatal("found no Go files in fsm")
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
func f(m map[int]int, c chan int) { for range m { counter++ }; go f(m, c) }`
	fset := token.NewFileSet()
	f, err := parser.ParseFile(fset, "p.go", src, parser.SkipObjectResolution)
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for _, v := range nondeterminism(t, fset, []*ast.File{f}) {
		got = append(got, v.what)
	}
	for _, want := range []string{"a goroutine", "a channel", "a range over a map in f", "a package variable: counter"} {
		if !slices.ContainsFunc(got, func(s string) bool { return strings.HasPrefix(s, want) }) {
			t.Errorf("got the violations %q, want %q among them", got, want)
		}
	}
	if len(got) != 4 {
		t.Errorf("got %d violations, want 4: %q", len(got), got)
	}
}

type violation struct {
	pos  token.Pos
	what string
}

// orderFree lists the functions of fsm that may range over a map, with the reason why the iteration
// order does not matter.
var orderFree = map[string]string{
	"checkIndexes": "it only adds up numbers",
	"OnHost":       "its result is sorted by age",
	"claims":       "its result is sorted by age",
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
		if ok && v.Type() != errorType {
			found = append(found, violation{v.Pos(), "a package variable: " + name})
		}
	}
	return found
}

// packages returns the Go files of each directory below the module's root. The keys are
// directories, the values are paths.
func packages(t *testing.T) map[string][]string {
	t.Helper()
	all := map[string][]string{}
	err := filepath.WalkDir(".", func(path string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && (d.Name() == "testdata" || path != "." && strings.HasPrefix(d.Name(), ".")):
			return fs.SkipDir
		case !d.IsDir() && strings.HasSuffix(path, ".go") && filepath.Dir(path) != ".":
			dir := filepath.ToSlash(filepath.Dir(path))
			all[dir] = append(all[dir], path)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	if len(all) < 3 {
		t.Fatalf("found only the packages %v: run this test in the module's root", slices.Sorted(maps.Keys(all)))
	}
	return all
}

// imports returns the import paths of a file.
func imports(t *testing.T, file string) []string {
	t.Helper()
	f, err := parser.ParseFile(token.NewFileSet(), file, nil, parser.ImportsOnly)
	if err != nil {
		t.Fatal(err)
	}
	paths := make([]string, len(f.Imports))
	for i, s := range f.Imports {
		if paths[i], err = strconv.Unquote(s.Path.Value); err != nil {
			t.Fatal(err)
		}
	}
	return paths
}
