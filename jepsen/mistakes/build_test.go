package mistakes

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"maps"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/jepsen/overlay"
)

const (
	root = "../.."
	// choiceVariable names the mistake that a test program makes.
	choiceVariable = "LOCKERD_MISTAKE"
)

// A detour is code for the start of a function. If its mistake is chosen, it runs a wrong copy of that function.
type detour struct {
	offset int
	code   string
}

// detour finds the function that m changes in the text of its file.
func (m mistake) detour(text string) (d detour, pkg string, err error) {
	count := strings.Count(text, m.old)
	if count != 1 {
		return d, "", fmt.Errorf("its text must occur once in %s, but occurs %d times: %q", m.file, count, m.old)
	}
	files := token.NewFileSet()
	file, err := parser.ParseFile(files, m.file, text, parser.SkipObjectResolution)
	if err != nil {
		return d, "", err
	}
	offset := func(p token.Pos) int { return files.Position(p).Offset }
	for _, decl := range file.Decls {
		f, ok := decl.(*ast.FuncDecl)
		if !ok || f.Body == nil {
			continue
		}
		body := text[offset(f.Body.Pos()):offset(f.Body.End())]
		if !strings.Contains(body, m.old) {
			continue
		}
		wrong := strings.Replace(body, m.old, m.new, 1)
		call := fmt.Sprintf("func() %s(); return", wrong)
		if results := f.Type.Results; results != nil {
			call = fmt.Sprintf("return func() %s %s()", text[offset(results.Pos()):offset(results.End())], wrong)
		}
		return detour{offset(f.Body.Lbrace) + 1, fmt.Sprintf("\nif chosenMistake == %q { %s }\n", m.name, call)}, file.Name.Name, nil
	}
	return d, "", fmt.Errorf("its text is not inside a function of %s: %q", m.file, m.old)
}

// patchesFor returns the sources with a detour for each mistake. It fails the test for each mistake that no longer fits.
func patchesFor(t *testing.T, list []mistake) (patches []overlay.Patch) {
	texts, detours, packages := make(map[string]string), make(map[string][]detour), make(map[string]string)
	for _, m := range list {
		text, err := os.ReadFile(filepath.Join(root, m.file))
		var d detour
		if err == nil {
			d, packages[path.Dir(m.file)], err = m.detour(string(text))
		}
		if err != nil {
			t.Errorf("the mistake %s (%s) does not fit the code: %v; update it in jepsen/mistakes/list_test.go", m.name, m.about, err)
			continue
		}
		texts[m.file], detours[m.file] = string(text), append(detours[m.file], d)
	}
	for _, file := range slices.Sorted(maps.Keys(texts)) {
		text := texts[file]
		slices.SortStableFunc(detours[file], func(a, b detour) int { return b.offset - a.offset })
		for _, d := range detours[file] {
			text = text[:d.offset] + d.code + text[d.offset:]
		}
		patches = append(patches, overlay.Patch{File: file, New: text})
	}
	for dir, pkg := range packages {
		text := fmt.Sprintf("package %s\n\nimport \"os\"\n\nvar chosenMistake = os.Getenv(%q)\n", pkg, choiceVariable)
		patches = append(patches, overlay.Patch{File: dir + "/chosen_mistake.go", New: text})
	}
	return patches
}

// programs is a directory with the test programs of some packages.
type programs string

// build compiles the simulation, and the tests of the other packages, with all mistakes of the list.
func build(t *testing.T, list []mistake, packages ...string) programs {
	patches := patchesFor(t, list)
	if t.Failed() {
		t.FailNow()
	}
	tree, err := filepath.Abs(root)
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	compile := func(cmd *exec.Cmd) {
		cmd.Dir = tree
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("the mistakes do not compile: %v\n%s", err, out)
		}
	}
	goTest := []string{"test", "-c", "-trimpath", "-vet=off", "-o", dir + "/"}
	flags, err := overlay.Write(t.Context(), tree, filepath.Join(dir, "overlay"), patches)
	if err != nil {
		t.Fatal(err)
	}
	others := slices.DeleteFunc(slices.Clone(packages), func(pkg string) bool { return pkg == simulationPackage })
	compile(exec.CommandContext(t.Context(), "go", slices.Concat(goTest, flags, []string{"-ldflags=-w"}, others)...))

	command := slices.Concat([]string{"go"}, goTest, []string{"-ldflags=-w", simulationPackage})
	cmd, err := overlay.Repeatable(t.Context(), tree, filepath.Join(dir, "overlay"), patches, command...)
	if err != nil {
		t.Fatal(err)
	}
	compile(cmd)
	return programs(dir)
}

// run runs a test with a mistake, and returns its output.
func (p programs) run(t *testing.T, m mistake, c check) string {
	test := exec.CommandContext(t.Context(), filepath.Join(string(p), path.Base(c.pkg)+".test"),
		"-test.run", "^"+c.test+"$", "-test.failfast", "-test.timeout", "70m")
	test.Dir = filepath.Join(root, c.pkg)
	test.Env = slices.Concat(os.Environ(), c.env, []string{choiceVariable + "=" + m.name})
	out, err := test.CombinedOutput()
	if test.ProcessState == nil {
		t.Fatal(err)
	}
	return string(out)
}
