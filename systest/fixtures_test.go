package systest

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testwait"
)

// fixtureProject fills a desk with the tests of the fixtures, and builds the package of the client in source into the
// folder dist. The host's configuration names a server, and the test fails if anything connects to it.
func fixtureProject(d *desk, source string) {
	t := d.t
	t.Helper()
	server := must1(net.Listen("tcp", "127.0.0.1:0"))(t)
	reached := make(chan bool, 1)
	go func() {
		conn, err := server.Accept()
		if err == nil {
			_, _ = conn.Close(), server.Close()
		}
		reached <- err == nil
	}()
	t.Cleanup(func() {
		_ = server.Close() // it may be closed already
		if <-reached {
			t.Error("a test has reached the host's cluster")
		}
	})
	must(t, os.WriteFile(d.path("client.toml"), fmt.Appendf(nil, "servers = [\"%s\"]\n", server.Addr()), 0o600))
	d.shell().run(`cp "$1"/* .; mkdir -p tmp site/.config/lockerd; cp client.toml site/.config/lockerd; "$2" dist 1.2.3 "$3"`,
		must1(filepath.Abs("testdata/fixtures"))(t), must1(filepath.Abs("../scripts/dist-clients"))(t), filepath.Base(source)).expect(0, "")
	d.env = append(d.env, "LOCKERD_CLIENT_CONFIG="+d.path("client.toml"), "REAL="+server.Addr().String(),
		"LOCKERD_HTTP="+server.Addr().String(), "SITE_HOME="+d.path("site"), "TMPDIR="+d.path("tmp"))
}

// leftByTestNodes lists the directories and the processes of a desk's test nodes, and of their clients.
func leftByTestNodes(d *desk) []string {
	left := must1(filepath.Glob(d.path("tmp/lockertest*")))(d.t)
	for _, process := range must1(filepath.Glob("/proc/[0-9]*"))(d.t) {
		command, _ := os.ReadFile(process + "/cmdline") // the process may have ended
		if !strings.HasPrefix(string(command), "lockerd\x00") && !strings.HasPrefix(string(command), "lockersh\x00") {
			continue
		}
		env, _ := os.ReadFile(process + "/environ")
		if slices.Contains(strings.Split(string(env), "\x00"), "TMPDIR="+d.path("tmp")) {
			left = append(left, process)
		}
	}
	return left
}

// expectNoNodeIsLeft checks that the earlier tests have left nothing. Then it runs a test that hangs, and kills it:
// first alone, and then with its process group.
func expectNoNodeIsLeft(d *desk, hangingTest string) {
	d.t.Helper()
	nothingIsLeft := func() error { return matches(strings.Join(leftByTestNodes(d), " "), "^$") }
	testwait.Within(d.t, time.Minute, "the end of the earlier tests", nothingIsLeft)
	for _, wholeGroup := range []bool{false, true} {
		sh := d.shell()
		sh.attr.Setpgid = wholeGroup
		run := sh.start("export HANG=1; exec " + hangingTest)
		testwait.Within(d.t, time.Minute, "the test has its lock", func() error { return os.Remove(d.path("hanging")) })
		if left := leftByTestNodes(d); len(left) < 2 {
			d.t.Fatalf("the running test has %q, want a directory and a process", left)
		}
		run.kill()
		testwait.Within(d.t, time.Minute, "the node ends", nothingIsLeft)
	}
}

func TestFixtureForPytest(t *testing.T) {
	t.Parallel()
	d := pythonDesk(t, "setuptools, wheel, pip, pytest")
	fixtureProject(d, "../client/python")
	d.env = append(d.env, "PYTHONPATH="+d.path("dist/lockerd-1.2.3-py3-none-any.whl"), "PYTEST_DISABLE_PLUGIN_AUTOLOAD=1")
	const pytest = `"$PYTHON" -m pytest -q -W error `
	d.saveExamples(pythonPage, "mailer.py", "conftest.py", "test_mailer.py")
	d.expect(0, `\b19 passed`, "echo import early >>conftest.py; "+pytest)
	const plugin, refused = `pytest_plugins = ["pytest_lockerd"]`, `lockerd.Error: pytest_lockerd refuses the call: no node runs outside of the tests`
	for i, c := range []struct {
		conftest, options string
		status            int
		want              string
	}{
		{plugin + "\nimport shop", "", 4, refused},
		{"import shop\n" + plugin, "", 4, refused},
		{"import shop", "-p pytest_lockerd", 4, refused},
		{"import pytest_lockerd\nwith pytest_lockerd.start_node(): import shop\n" + plugin, "", 5, "no tests ran"},
		// Without the plugin, the call goes on. This server does not exist, so the wait ends at its timeout.
		{"import lockerd\nlockerd.Lock('a', 0.01, servers='/dev/null/own').acquire()\nif False: " + plugin, "", 4, "lockerd.Unavailable"},
	} {
		dir := fmt.Sprint("project", i)
		must(t, os.Mkdir(d.path(dir), 0o700))
		must(t, os.WriteFile(d.path(dir+"/conftest.py"), []byte(c.conftest), 0o600))
		d.expect(c.status, c.want, "cp shop.py "+dir+"; cd "+dir+"; "+pytest+"--confcutdir=. "+c.options+" 2>&1")
	}
	// This run has the single file instead of the package.
	expectNoNodeIsLeft(d, `env PYTHONPATH="$SOURCE:$SOURCE/src" PYTHONDONTWRITEBYTECODE=1 `+pytest+"test_fixture.py::test_is_killed")
}

func TestFixtureForNodeTest(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	needInterpreters(t, "node", "npm")
	d := newDesk(t)
	fixtureProject(d, "../client/node")
	d.expect(0, "^$", "mkdir node_modules; tar -xzf dist/*.tgz; mv package node_modules/lockerd")
	d.saveExamples(nodePage, "outbox.mjs", "outbox.test.mjs")
	d.expect(0, `# pass 2\n# fail 0\n`, "node --test --test-reporter=tap outbox.test.mjs")
	d.expect(0, `# pass 13\n# fail 0\n`, "node --test-reporter=tap fixture.test.mjs")
	d.expect(1, `# pass 2\n# fail 1\n# cancelled 0\n`, "timeout 2m node --test --test-reporter=tap failing.test.mjs")
	expectNoNodeIsLeft(d, "node fixture.test.mjs")
}

func TestFixtureForJUnit(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	needInterpreters(t, "javac")
	jars := []string{".", "dist/lockerd-1.2.3.jar"}
	for name := range strings.FieldsSeq(`junit-jupiter-api junit-jupiter-engine junit-platform-commons junit-platform-console
		junit-platform-engine junit-platform-launcher junit-platform-reporting apiguardian-api opentest4j picocli`) {
		jar := "/usr/share/java/" + name + ".jar"
		if _, err := os.Stat(jar); err != nil {
			testenv.Missing(t, "Debian's junit5")
		}
		jars = append(jars, jar)
	}
	d := newDesk(t)
	fixtureProject(d, "../client/java")
	d.env = append(d.env, "CLASSPATH="+strings.Join(jars, ":"))
	const junit = "java -XX:-UsePerfData -XX:TieredStopAtLevel=1 org.junit.platform.console.ConsoleLauncher --disable-ansi-colors "
	const parallel = " --config junit.jupiter.execution.parallel."
	d.saveExamples(javaPage, "Mailer.java", "MailerTest.java")
	d.expect(0, "^$", "javac -encoding UTF-8 -d . *.java")
	d.expect(0, `\b8 tests successful`, junit+"-c FixtureTest -c MailerTest"+parallel+"enabled=true"+parallel+"config.strategy=fixed"+parallel+"config.fixed.parallelism=4")
	expectNoNodeIsLeft(d, junit+"-m FixtureTest#isKilled")
}
