package main

import (
	"maps"
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/rogpeppe/go-internal/txtar"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func smallTree(t *testing.T, more ...txtar.File) *tree {
	t.Helper()
	archive, err := txtar.ParseFile("testdata/tree.txtar")
	must(t, err)
	checkout := fstest.MapFS{}
	for _, f := range append(archive.Files, more...) {
		checkout[f.Name] = &fstest.MapFile{Data: []byte(strings.ReplaceAll(string(f.Data), "@", modulePath))}
	}
	small, err := loadTree(checkout, slices.Sorted(maps.Keys(checkout)))
	must(t, err)
	return small
}

func picked(c *choice) string {
	var words []string
	for _, p := range c.picks {
		words = append(words, strings.Join(append([]string{p.dir}, slices.Sorted(slices.Values(p.only))...), ":"))
	}
	return strings.Join(words, " ")
}

func hasAll(string) bool { return true }

func TestChangeChoosesTheTestsThatItReaches(t *testing.T) {
	small := smallTree(t)
	for file, want := range map[string]string{
		"table/table.go":              "table internal/node nested systest",
		"table/other.go":              "table internal/node nested patches systest",
		"table/table_test.go":         "table:FuzzParse:TestOther",
		"table/helper_test.go":        "table:TestOther",
		"table/deleted_test.go":       "table",
		"table/testdata/cases.json":   "table systest:TestPython",
		"internal/node/web/page.html": "internal/node nested systest",
		"internal/helper/helper.go":   "internal/node",
		"internal/pulse/pulse.go":     "systest:TestBeat",
		"cmd/server/main.go":          "systest",
		"cmd/server/main_test.go":     "",
		"systest/main_test.go":        "systest",
		"systest/pages_test.go":       "systest:TestAllPages:TestPage",
		"docs/a.md":                   "systest:TestAllPages:TestPage",
		"docs/new/b.md":               "systest:TestAllPages",
		"client/python/test.py":       "systest:TestPython",
		"patches/README.md":           "patches:TestReadme",
		"README.md":                   "",
		"nested/go.sum":               "nested",
		"go.mod":                      "internal/node patches systest table nested",
	} {
		if got := picked(choose(small, []change{{path: file}})); got != want {
			t.Errorf("%s chooses %q, want %q", file, got, want)
		}
	}
}

func TestCommentChoosesOnlyTheReadersOfItsFile(t *testing.T) {
	if got := picked(choose(smallTree(t), []change{{path: "table/other.go", onlyComments: true}})); got != "patches" {
		t.Errorf("got %q, want patches", got)
	}
}

func TestUnclearTestIsAlwaysChosen(t *testing.T) {
	for _, body := range []string{
		`filepath.Join("..", "docs")`, `exec.Command("go", args...)`, `run(t, "go", "build")`, `sh("go build -o x")`,
		`testenv.Program(t, name)`, `testenv.WithPrograms(names, run)`,
	} {
		small := smallTree(t, txtar.File{Name: "new/new_test.go", Data: []byte("package new\nfunc TestNew() {" + body + "}")})
		c := choose(small, []change{{path: "strange"}})
		if got := picked(c); got != "new:TestNew" || c.known["strange"] {
			t.Errorf("%s: got %q, and the known files %v", body, got, c.known)
		}
	}
}

func TestPlanHasTheStepsForAFile(t *testing.T) {
	small := smallTree(t, txtar.File{Name: "gen/gen.go", Data: []byte("//go:build ignore\n\npackage main")})
	for _, c := range []struct {
		file, step string
		want       bool
	}{
		{"table/table.go", "fuzz: table", true},
		{"table/other.go", "fuzz: table", false},
		{"table/other.go", "race detector: table", true},
		{"table/other.go", "make apidiff", true},
		{"table/other.go", "make ports", true},
		{"table/table_test.go", "make ports", false},
		{"cmd/pidwatch/main.go", "make ports", true},
		{"cmd/server/main.go", "make ports", false},
		{"internal/kqueue/kqueue.go", "make ports", true},
		{"internal/pulse/pulse.go", "make ports", false},
		{"internal/terms/terms.go", "make apidiff", true},
		{"internal/words/words.go", "make apidiff", false},
		{"internal/words/words.go", "vet: faults", true},
		{"internal/disk/disk.go", "vet: faults", true},
		{"table/other.go", "vet: table", true},
		{"internal/node/node.go", "make apidiff", false},
		{"internal/node/node.go", "make ports", true},
		{"internal/gone/gone.go", "compile: cmd/stale", true},
		{"internal/gone/gone.go", "vet: internal/gone", false},
		{"gen/gen.go", "vet: gen", false},
		{"client/python/test.py", "make ruff, for client/python/test.py", true},
		{"jepsen/README.md", "make jepsen, for jepsen/README.md", false},
	} {
		p := makePlan(choose(small, []change{{path: c.file}}), "", hasAll)
		if got := titles(slices.Concat(p.first, p.then)); slices.Contains(got, c.step) != c.want {
			t.Errorf("%s has the steps %q; want %q: %v", c.file, got, c.step, c.want)
		}
	}
}

func goFile(name, text string) txtar.File {
	return txtar.File{Name: name, Data: []byte("package p\n" + text)}
}

// After a split, the tests of the moved code often stay where they were.
func TestPackageThatHoldsTheTestsIsRacedAndFuzzed(t *testing.T) {
	small := smallTree(t,
		goFile("log/log.go", `import "@log/codec"`),
		goFile("log/log_test.go", `func FuzzEntry() { Apply() }`),
		goFile("log/codec/codec.go", `import "@log/internal/wire"`),
		goFile("log/internal/wire/wire.go", `func Number() {}`),
		goFile("log/internal/wire/wire_test.go", `func TestNumber() {}`),
		goFile("names/parse.go", `func Split() {}`),
		goFile("names/print.go", `func Print() {}`),
		goFile("names/names_test.go", `func TestPrint() {}`),
		goFile("limits/limits.go", `func Check() {}`),
		goFile("port/port.go", `import ("@names"; "@limits")`),
		goFile("port/port_test.go", `func FuzzLine() { read() }; func read() { names.Split() }`),
	)
	for file, want := range map[string]string{
		"log/codec/codec.go":             "race detector: log; fuzz: log",
		"log/internal/wire/wire.go":      "race detector: log/internal/wire, log; fuzz: log",
		"log/internal/wire/wire_test.go": "race detector: log/internal/wire",
		"limits/limits.go":               "race detector: port; fuzz: port",
		"names/parse.go":                 "race detector: names; fuzz: port",
		"names/print.go":                 "race detector: names",
	} {
		steps := slices.DeleteFunc(titles(makePlan(choose(small, []change{{path: file}}), "", hasAll).then), func(title string) bool {
			return !strings.HasPrefix(title, "race") && !strings.HasPrefix(title, "fuzz")
		})
		if got := strings.Join(steps, "; "); got != want {
			t.Errorf("%s has the steps %q, want %q", file, got, want)
		}
	}
}

func TestProgramThatAHelperBuildsChoosesTheUsersOfTheHelper(t *testing.T) {
	small := smallTree(t,
		goFile("cmd/tool/main.go", ""),
		goFile("tooltest/main.go", `func Main() { testenv.BuildWith(flags, dir, "tool") }`),
		goFile("part/part_test.go", `import "@tooltest"; func TestMain() { tooltest.Main() }; func TestPart() {}`),
	)
	if got := picked(choose(small, []change{{path: "cmd/tool/main.go"}})); got != "part" {
		t.Errorf("got %q, want part", got)
	}
}

func TestEachSystemTestIsInOnePart(t *testing.T) {
	small := smallTree(t)
	var args []string
	for _, s := range makePlan(choose(small, []change{{path: "cmd/server/main.go"}}), "", hasAll).beside {
		args = append(args, s.args...)
	}
	for _, test := range []string{"TestPage", "TestAllPages", "TestPython", "TestBeat"} {
		if n := strings.Count(strings.Join(args, " "), test); n != 1 {
			t.Errorf("%s runs %d times", test, n)
		}
	}
}

func TestNameThatOnePackageNeedsIsNotSkipped(t *testing.T) {
	small := smallTree(t, txtar.File{Name: "new/new_test.go", Data: []byte(`package new
		func TestReads() { read("table/table.go") }
		func TestOther() {}
		func TestIdle() {}`)})
	args := makePlan(choose(small, []change{{path: "table/table.go"}}), "", hasAll).then[0].args
	if !slices.Contains(args, "-skip=^(TestIdle)$") {
		t.Errorf("got %q", args)
	}
}

func TestPlanSaysWhatItCannotCheck(t *testing.T) {
	changes := []change{{path: "table/strange"}, {path: "old", deleted: true}, {path: "scripts/deb"}, {path: "Makefile"}, {path: "table/other.go"}}
	p := makePlan(choose(smallTree(t), changes), "", func(string) bool { return false })
	if !slices.Equal(p.unknown, []string{"table/strange"}) {
		t.Errorf("the unknown files are %q", p.unknown)
	}
	for _, want := range []string{"the deleted old", "make debtest, for scripts/deb: it needs root", ".ci/run, for Makefile", "it needs gcc", "still compile"} {
		if !strings.Contains(strings.Join(p.leftOut, "\n"), want) {
			t.Errorf("%q is not in %q", want, p.leftOut)
		}
	}
}

// The programs inherit the environment of their tests, and lockerd warns of a setting that it does not know.
func TestNoStepSetsAVariableOfTheProduct(t *testing.T) {
	p := makePlan(choose(smallTree(t), []change{{path: "table/table.go"}}), "", hasAll)
	for _, s := range slices.Concat(p.first, p.then, p.beside) {
		for _, entry := range s.env {
			if strings.Contains(entry, "LOCKER") {
				t.Errorf("the step %q sets %s", s.title, entry)
			}
		}
	}
}
