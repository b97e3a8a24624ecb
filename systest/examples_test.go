package systest

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/systest/farm"
)

// TestExamplesInDocsPrintWhatTheyShow types the examples of some pages into a shell, one shell for
// each page. An example is an indented line that begins with "$ ". The indented lines after it are its
// whole output, in which "..." stands for any text, and the number of blanks does not count. A lockctl
// command is repeated until its output matches, because that output may depend on the progress of
// background jobs. A fenced block of the language make becomes the file Makefile.
func TestExamplesInDocsPrintWhatTheyShow(t *testing.T) {
	t.Parallel()
	f := start(t, farm.Options{})
	defaults := filepath.Join(t.TempDir(), "client.toml") // the pages assume the defaults of lockctl init
	must(t, os.WriteFile(defaults, []byte("[lockersh]\nfailover = \"5m\"\n"), 0o644))
	for page, at := range map[string]*farm.Node{"../README": nil, "guides/getting-started": nil, "guides/jobs": f.Nodes[0], "guides/once": f.Nodes[0], "guides/results": f.Nodes[0], "reference/lockersh": f.Nodes[0], "guides/scripts": f.Nodes[0], "reference/flock": f.Nodes[0], "reference/stdio": f.Nodes[0], "guides/recipes-schedules": f.Nodes[0], "guides/guests": f.Nodes[0], "guides/barriers": f.Nodes[0], "guides/pools": f.Nodes[0], "guides/farm": f.Nodes[0]} {
		t.Run(page, func(t *testing.T) {
			f := f
			if page == "guides/farm" { // its drain must not wait for the jobs of other pages
				f = start(t, farm.Options{})
				at = f.Nodes[0]
			}
			sh := newUser(t, f).shell(at).script("exec sh")
			if at != nil {
				sh.Env = append(sh.Env, "LOCKERD_CLIENT_CONFIG="+defaults)
			}
			if page == "guides/farm" { // only the true user can change a reservation without its ticket
				sh.Env = append(sh.Env, "USER=")
			}
			saveMakefile(t, "../docs/"+page+".md", sh.Dir)
			in, err := sh.StdinPipe()
			must(t, err)
			sh.start()
			const end = "\x01\n"
			typed := 0
			run := func(command string) string {
				typed++
				fmt.Fprintf(in, "{ %s\n} </dev/null; printf '%s'\n", command, end)
				sh.shows(fmt.Sprintf(`(?s)^(.*?%s){%d}`, end, typed))
				return strings.Split(sh.output(), end)[typed-1]
			}
			for _, e := range examplesOf(t, "../docs/"+page+".md") {
				if strings.Contains(e.output, "--reentrant") && !testenv.Has(testenv.WaitChannels) {
					t.Logf("without wchan, this example would wait: %s", e.command)
					continue
				}
				err := matches(run(e.command), e.output)
				for limit := time.Now().Add(time.Minute); err != nil && strings.HasPrefix(e.command, "lockctl") && time.Now().Before(limit); {
					time.Sleep(100 * time.Millisecond)
					err = matches(run(e.command), e.output)
				}
				if err != nil {
					t.Fatalf("%s: %v", e.command, err)
				}
			}
			must(t, in.Close())
			must(t, sh.Wait())
		})
	}
}

// saveMakefile writes the Makefile of a page into a directory, if the page has one.
func saveMakefile(t *testing.T, page, dir string) {
	m := regexp.MustCompile("(?s)\n```make\n(.*?\n)```").FindSubmatch(must1(os.ReadFile(page))(t))
	if m == nil {
		return
	}
	if _, err := exec.LookPath("make"); err != nil {
		t.Skip("needs make")
	}
	must(t, os.WriteFile(filepath.Join(dir, "Makefile"), m[1], 0o644))
}

// example is a command, and a regular expression for its output.
type example struct{ command, output string }

func examplesOf(t *testing.T, page string) (list []example) {
	text := string(must1(os.ReadFile(page))(t))
	for _, m := range regexp.MustCompile(`(?m)^    \$ (.*)\n((?:\n?    [^$\n].*\n)*)`).FindAllStringSubmatch(text, -1) {
		command := strings.TrimPrefix(m[1], "bin/") // the README runs the programs where make has built them
		list = append(list, example{command, "^" + outputPattern(m[2]) + "$"})
	}
	if len(list) == 0 || len(list) != strings.Count(text, "\n    $ ") {
		t.Fatalf("%s: found %d examples, want all that the page has", page, len(list))
	}
	return list
}

// outputPattern returns the regular expression for the indented output of an example.
func outputPattern(block string) string {
	output := regexp.QuoteMeta(regexp.MustCompile(`(?m)^    `).ReplaceAllString(block, ""))
	return regexp.MustCompile(` +`).ReplaceAllString(strings.ReplaceAll(output, `\.\.\.`, ".*"), " +")
}
