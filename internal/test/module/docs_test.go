package module_test

import (
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

var (
	link    = regexp.MustCompile(`\]\(([^)\s]+)\)`)
	heading = regexp.MustCompile(`(?m)^#+ (.+)$`)
	notWord = regexp.MustCompile(`[^\p{L}\p{N} _-]`)
)

// anchors returns the URL fragments that GitHub gives to the headings of a page.
func anchors(text string) map[string]bool {
	all := make(map[string]bool)
	for _, m := range heading.FindAllStringSubmatch(text, -1) {
		all[strings.ReplaceAll(notWord.ReplaceAllString(strings.ToLower(m[1]), ""), " ", "-")] = true
	}
	return all
}

// Every link between pages must lead to a file. A link with a fragment must also lead to a
// heading in that file.
func TestLinksInDocsAreValid(t *testing.T) {
	testenv.Sequential(t)
	checkLinks(t, ".")
}

// The packages and archives have only a part of the source, which must include all that the manual links to.
func TestLinksInTheInstalledManualAreValid(t *testing.T) {
	testenv.Sequential(t)
	dir := filepath.Join(t.TempDir(), "with blank")
	out, err := exec.Command("scripts/install-manual", dir).CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	checkLinks(t, dir)
}

func checkLinks(t *testing.T, top string) {
	t.Helper()
	pages := 0
	err := filepath.WalkDir(top, func(path string, d fs.DirEntry, err error) error {
		if err != nil || isHidden(d) || filepath.Ext(path) != ".md" {
			return err
		}
		pages++
		text, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		for _, m := range link.FindAllStringSubmatch(string(text), -1) {
			to, fragment, _ := strings.Cut(m[1], "#")
			if strings.Contains(to, "://") {
				continue
			}
			target := path
			if to != "" {
				target = filepath.Join(filepath.Dir(path), to)
			}
			linked, err := os.ReadFile(target)
			if info, e := os.Stat(target); e == nil && info.IsDir() {
				continue
			}
			if err != nil || fragment != "" && !anchors(string(linked))[fragment] {
				t.Errorf("%s links to %s, which does not exist", path, m[1])
			}
		}
		return nil
	})
	if err != nil || pages < 20 {
		t.Errorf("found %d pages, error %v; want at least 20 pages", pages, err)
	}
}

// Installed copies of released programs go on printing these addresses. If such a page moves, leave
// a link to the new page in its place.
func TestPagesThatReleasesNameExist(t *testing.T) {
	for printer, pages := range map[string][]string{
		"the help and the man page of lockctl checkpoint": {"docs/checkpoint.md", "docs/reference/checkpoint.md"},

		"Python's help(lockerd)": {"docs/other-languages.md", "docs/clients.md", "docs/guides/clients.md"},
	} {
		for _, page := range pages {
			_, err := os.Stat(page)
			if err != nil {
				t.Errorf("an address in %s leads nowhere: %v", printer, err)
			}
		}
	}
}

// The pages of lockersh and lockerd must mention all options of their program.
func TestOptionsAreDocumented(t *testing.T) {
	option := regexp.MustCompile(`\bfs\.\w+\([^"\n]*"([a-z][a-z0-9-]+)"|\bact\.\w+\("([a-z][a-z0-9-]+)"`)
	for program, page := range map[string]string{"lockersh/internal/options": "docs/reference/lockersh.md", "lockerd": "docs/reference/lockerd.md"} {
		source, err := os.ReadFile("cmd/" + program + "/flags.go")
		if err != nil {
			t.Fatal(err)
		}
		text, err := os.ReadFile(page)
		if err != nil {
			t.Fatal(err)
		}
		found := option.FindAllStringSubmatch(string(source), -1)
		if len(found) < 15 {
			t.Errorf("found %d options in the source of %s, want at least 15", len(found), program)
		}
		for _, m := range found {
			if name := m[1] + m[2]; !regexp.MustCompile("--" + name + `[^\w-]`).Match(text) {
				t.Errorf("%s does not mention --%s", page, name)
			}
		}
	}
}

// One table explains every cause that a client can report for a lost lock.
func TestCausesOfALossAreDocumented(t *testing.T) {
	_, table, _ := strings.Cut(readText(t, "docs/reference/lockersh.md"), "\n| cause |")
	table, _, _ = strings.Cut(table, "\n\n")
	causes := regexp.MustCompile(`\bCause\w+ += "(\w+)"`).FindAllStringSubmatch(readText(t, "client/hold.go"), -1)
	if len(causes) < 10 {
		t.Errorf("found %d causes in the client's source, want at least 10", len(causes))
	}
	for _, m := range causes {
		if !strings.Contains(table, "`"+m[1]+"`") {
			t.Errorf("the table in docs/reference/lockersh.md lacks the cause %s", m[1])
		}
	}
}

// A reader must find every page for users from the manual's first page.
func TestManualListsItsPages(t *testing.T) {
	index := readText(t, "docs/README.md")
	for _, pattern := range []string{"docs/guides/[^.]*.md", "docs/reference/[^.]*.md"} {
		pages, err := filepath.Glob(pattern)
		if err != nil || len(pages) == 0 {
			t.Fatalf("found no %s: %v", pattern, err)
		}
		for _, page := range pages {
			if !strings.Contains(index, "("+strings.TrimPrefix(page, "docs/")+")") {
				t.Errorf("docs/README.md does not list %s", page)
			}
		}
	}
}

// The docs and the Makefile select tests by "go test -run". Each name must match a test.
func TestTestsNamedInDocsExist(t *testing.T) {
	testenv.Sequential(t)
	var tests []string
	for _, files := range packages(t) {
		for _, f := range files {
			if !strings.HasSuffix(f, "_test.go") {
				continue
			}
			for _, m := range regexp.MustCompile(`(?m)^func (Test\w+)`).FindAllStringSubmatch(readText(t, f), -1) {
				tests = append(tests, m[1])
			}
		}
	}
	pages, err := filepath.Glob("docs/*/[^.]*.md")
	if err != nil || len(pages) == 0 {
		t.Fatalf("found no pages: %v", err)
	}
	for _, page := range append(pages, "README.md", "CONTRIBUTING.md", "jepsen/README.md", "bench/figures.md", "Makefile") {
		for _, m := range regexp.MustCompile(`go test[^\n|]* -run '?([^' \n\x60]+)`).FindAllStringSubmatch(readText(t, page), -1) {
			pattern := strings.ReplaceAll(m[1], "$$", "$")
			if strings.Trim(pattern, "^$-") == "" {
				continue // the command runs only benchmarks
			}
			for name := range strings.SplitSeq(strings.Trim(pattern, "^()$"), "|") {
				if !slices.ContainsFunc(tests, func(test string) bool { return strings.Contains(test, name) }) {
					t.Errorf("%s selects the test %s, which does not exist", page, name)
				}
			}
		}
	}
}

func readText(t *testing.T, path string) string {
	t.Helper()
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}
