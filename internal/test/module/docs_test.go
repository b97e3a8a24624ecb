package module_test

import (
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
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

// pagesBelow returns the paths of all Markdown files.
func pagesBelow(t *testing.T, top string) (pages []string) {
	t.Helper()
	err := filepath.WalkDir(top, func(path string, d fs.DirEntry, err error) error {
		if err == nil && !isHidden(d) && filepath.Ext(path) == ".md" {
			pages = append(pages, path)
		}
		return err
	})
	if err != nil || len(pages) < 20 {
		t.Fatalf("found %d pages, error %v; want at least 20 pages", len(pages), err)
	}
	return pages
}

func checkLinks(t *testing.T, top string) {
	t.Helper()
	for _, path := range pagesBelow(t, top) {
		for _, m := range link.FindAllStringSubmatch(readText(t, path), -1) {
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
	}
}

// Installed programs of the last release go on printing these addresses. If such a page moves, leave
// a link to the new page in its place.
func TestPagesThatReleasesNameExist(t *testing.T) {
	for printer, pages := range map[string][]string{
		"the help and the man page of lockctl checkpoint": {"docs/reference/checkpoint.md"},

		"Python's help(lockerd)": {"docs/guides/clients.md"},
	} {
		for _, page := range pages {
			_, err := os.Stat(page)
			if err != nil {
				t.Errorf("an address in %s leads nowhere: %v", printer, err)
			}
		}
	}
}

// One table explains every cause that a client can report for a lost lock.
func TestCausesOfALossAreDocumented(t *testing.T) {
	_, table, _ := strings.Cut(readText(t, "docs/reference/lockersh.md"), "\n| cause |")
	table, _, _ = strings.Cut(table, "\n\n")
	all, cause := packages(t), regexp.MustCompile(`\bCause\w+ += "([\w-]+)"`)
	var causes [][]string
	for _, file := range all.code(t, all.matching("./internal/holding/locker")...) {
		causes = append(causes, cause.FindAllStringSubmatch(readText(t, file), -1)...)
	}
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

func readText(t *testing.T, path string) string {
	t.Helper()
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}
