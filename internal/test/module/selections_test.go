package module_test

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

// go test passes if a pattern matches nothing. So a command in the docs or the Makefile would lose a test that moves to another package.
func TestTestsNamedInDocsExist(t *testing.T) {
	testenv.Sequential(t)
	tests := testsOf(t, packages(t))
	for _, file := range append(pagesBelow(t, "."), "Makefile") {
		found, faults := checkSelections(tests, readText(t, file))
		for _, fault := range faults {
			t.Errorf("%s: %s", file, fault)
		}
		if found == 0 && file == "Makefile" {
			t.Error("found no selection of tests in the Makefile")
		}
	}
}

// testsOf returns the names of the tests and benchmarks in each package, whose key begins with "./".
func testsOf(t *testing.T, all tree) map[string][]string {
	tests, function := map[string][]string{}, regexp.MustCompile(`\nfunc ((?:Test|Benchmark|Fuzz|Example)\w*)`)
	for dir, files := range all {
		for _, file := range files {
			if !strings.HasSuffix(file, "_test.go") {
				continue
			}
			for _, m := range function.FindAllStringSubmatch(readText(t, file), -1) {
				tests["./"+dir] = append(tests["./"+dir], m[1])
			}
		}
	}
	return tests
}

var (
	testCommand   = regexp.MustCompile("(?:go test|\\$\\(TEST\\)) [^\n`#]*")
	testSelection = regexp.MustCompile(` -(run|bench|skip)[ =]'?([^' ]+)`)
	testPackage   = regexp.MustCompile(` (\./[\w/.-]+)`)
)

// checkSelections counts the patterns in the test commands of a text. Each alternative of a pattern must match a test in the
// packages of its command, and -run must select a test in each package.
func checkSelections(tests map[string][]string, text string) (found int, faults []string) {
	for _, command := range testCommand.FindAllString(strings.NewReplacer("\\\n", "", "\t", " ", "$$", "$").Replace(text), -1) {
		var dirs []string
		for _, m := range testPackage.FindAllStringSubmatch(command, -1) {
			dirs = append(dirs, m[1])
		}
		if len(dirs) == 0 || slices.Contains(dirs, "./...") {
			dirs = []string{"./..."}
		}
		for _, m := range testSelection.FindAllStringSubmatch(command, -1) {
			pattern, _, _ := strings.Cut(m[2], "/") // subtests have no declaration
			if strings.Trim(pattern, "^$-") == "" {
				continue // the command runs only benchmarks
			}
			found++
			for name := range strings.SplitSeq(strings.NewReplacer("(", "", ")", "").Replace(pattern), "|") {
				if !selects(tests, patterns(strings.Join(dirs, " ")), name) {
					faults = append(faults, fmt.Sprintf("%s matches no test in %s", name, strings.Join(dirs, " ")))
				}
			}
			for _, dir := range dirs {
				if m[1] == "run" && len(dirs) > 1 && !selects(tests, patterns(dir), pattern) {
					faults = append(faults, fmt.Sprintf("%s matches no test in %s", pattern, dir))
				}
			}
		}
	}
	return found, faults
}

func selects(tests map[string][]string, dirs patterns, pattern string) bool {
	name, err := regexp.Compile(pattern)
	if err != nil {
		return false
	}
	for dir, names := range tests {
		if dirs.match(dir) && slices.ContainsFunc(names, name.MatchString) {
			return true
		}
	}
	return false
}

func TestSelectionOfAMovedTestIsFound(t *testing.T) {
	tests := map[string][]string{"./a": {"TestStays", "BenchmarkPair"}, "./a/b": {"TestMoved"}}
	for command, want := range map[string]int{
		"go test -run TestMoved ./a":                     1,
		"go test ./a -run 'Stays|Moved'":                 1,
		"go test -run 'Stays|Moved' ./a/...":             0,
		"$(TEST) -run 'Stays|Moved' \\\n\t./a ./a/b":     0,
		"$(TEST) -run Stays ./a ./a/b":                   1,
		"$(TEST) -run '^TestStays$$/^limits-' ./a":       0,
		"$(TEST) -skip Gone ./...":                       1,
		"`go test -run '^$' -bench Pair ./a/b` measures": 1,
	} {
		if found, faults := checkSelections(tests, command); found != 1 || len(faults) != want {
			t.Errorf("%s: found %d patterns and the faults %q, want 1 and %d", command, found, faults, want)
		}
	}
}
