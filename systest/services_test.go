package systest

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/systest/farm"
)

// The guides of the languages. Each has the same service.
const (
	goPage     = "../docs/guides/go.md"
	pythonPage = "../docs/guides/python.md"
	javaPage   = "../docs/guides/java.md"
	nodePage   = "../docs/guides/node.md"
)

// filesOf returns the fenced blocks of a page by the file name that a comment in their first line gives.
func filesOf(t *testing.T, page string) map[string]string {
	t.Helper()
	files := map[string]string{}
	for _, m := range regexp.MustCompile("(?s)```\\w+\n((?://|#) (\\S+)\n.*?)```").FindAllStringSubmatch(string(must1(os.ReadFile(page))(t)), -1) {
		files[m[2]] = m[1]
	}
	if len(files) == 0 {
		t.Fatalf("%s has no example that begins with the name of its file", page)
	}
	return files
}

// saveExamples writes files of a page into the desk's directory.
func (d *desk) saveExamples(page string, names ...string) {
	d.t.Helper()
	files := filesOf(d.t, page)
	for _, name := range names {
		if files[name] == "" {
			d.t.Fatalf("%s has no example %s", page, name)
		}
		must(d.t, os.WriteFile(d.path(name), []byte(files[name]), 0o600))
	}
}

// tryService follows the section "See that it works" of a guide. Its first example starts the service, and the others
// are typed into a second terminal. stopped is the service's exit status after SIGTERM.
func (d *desk) tryService(page string, stopped int) {
	d.t.Helper()
	examples := examplesOf(d.t, page)
	run := examples[0].command
	build, after, found := strings.Cut(run, " && ")
	if found {
		d.expect(0, "^$", build)
		run = after
	}
	stop := func(r *shellRun) {
		d.t.Helper()
		must(d.t, r.Process.Signal(syscall.SIGTERM))
		r.expect(stopped, "")
	}

	alone := d.shell().start("IPCLOCKER_HOST=" + testenv.FreeAddress(d.t) + " exec " + run)
	service := d.shell().start("exec " + run)
	service.shows("sent message 2 ")
	second := d.shell().start("exec " + run)
	second.shows("^another replica is sending\n")
	stop(second)
	for _, e := range examples[1:] {
		d.expect(0, e.output, e.command)
	}
	service.shows("(?s)" + strings.TrimSuffix(examples[0].output, "$") + "sent message 1 ")
	stop(service)
	d.eventually(`outbox +ok .* exit 0 `, "lockctl jobs outbox")
	d.expect(0, "", "lockersh --lock outbox --try -- true")
	alone.shows("(?m)^will retry: ") // in Java and Node, lockersh prints the error too
	stop(alone)
}

func TestGoGuideWorksInAnotherModule(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	d := newDesk(t)
	d.use(start(t, farm.Options{}).Nodes[0])
	d.env = append(d.env, "GOWORK=off", "GOPROXY=off")
	// With all our requirements, the build needs only the modules that this test was built from.
	const module = "github.com/lockerd/lockerd"
	requirements := strings.Replace(string(must1(os.ReadFile("../go.mod"))(t)), "module "+module, "module example.com/mailer", 1)
	requirements += fmt.Sprintf("\nrequire %s v0.0.0\nreplace %[1]s => %q\n", module, must1(filepath.Abs(".."))(t))
	must(t, os.WriteFile(d.path("go.mod"), []byte(requirements), 0o600))
	must(t, os.WriteFile(d.path("go.sum"), must1(os.ReadFile("../go.sum"))(t), 0o600))

	d.saveExamples(goPage, "main.go", "main_test.go")
	d.tryService(goPage, 0)
	d.expect(0, "(?s)--- PASS.*--- PASS", "go test -vet=off -count=1 -v")
	for _, file := range []string{"export.go", "printer.go"} {
		d.saveExamples(goPage, file)
		d.expect(0, `^\w+ with fence [1-9]\d*\n$`, "go run "+file)
	}
}

func TestGuideForOtherLanguagesHoldsALock(t *testing.T) {
	t.Parallel()
	d := newDesk(t)
	d.use(start(t, farm.Options{}).Nodes[0])
	for _, e := range examplesOf(t, "../docs/guides/clients.md") {
		d.expect(0, e.output, e.command)
	}
}
