package systest

import (
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/systest/farm"
)

const (
	javaClient = "../client/java/src/main/java/io/github/lockerd/Lockerd.java"
	nodeClient = "../client/node/lockerd.mjs"

	exported   = `^(export \w+ with fence [1-9]\d*\n){2}$`
	selfWait   = `lockersh: this call waits for .*, which its own thread or async context holds; if the outer work waits for this call, use --reentrant; .*\n`
	noLocale   = "unset LANG LC_ALL LC_CTYPE; "
	noLockersh = "cannot start lockersh: it is not in PATH; install the package lockerd-client, or add its directory to PATH\n"
)

// emptyProject gives the desk a node, and builds the package of the client in source into the folder dist.
func emptyProject(t *testing.T, d *desk, source, file string) *desk {
	t.Helper()
	d.use(start(t, farm.Options{}).Nodes[0])
	d.env = append(d.env, "CHECKS="+must1(filepath.Abs("testdata/languages"))(t), "npm_config_cache="+d.path("npm"))
	d.shell().run(`"$1" dist 1.2.3 "$2"`, must1(filepath.Abs("../scripts/dist-clients"))(t), filepath.Base(source)).expect(0, "^dist/"+file+"\n$")
	return d
}

func codeBlocks(t *testing.T, page, language string) (blocks []string) {
	t.Helper()
	for _, m := range regexp.MustCompile("(?s)```"+language+"\n(.*?)```").FindAllStringSubmatch(string(must1(os.ReadFile(page))(t)), -1) {
		blocks = append(blocks, m[1])
	}
	if len(blocks) == 0 {
		t.Fatalf("%s has no example in %s", page, language)
	}
	return blocks
}

// expectSuccessOf waits until the history has a run of the program, which must have succeeded.
func (d *desk) expectSuccessOf(program string) {
	d.t.Helper()
	d.expect(0, `"status": ?0`, awaitFunction+`history() { lockctl history --json nightly | grep -q '"`+program+`"'; }; await history; lockctl history --json nightly`)
}

func TestPackageForJava(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	needInterpreters(t, "javac")
	d := emptyProject(t, newDesk(t), "../client/java", "lockerd-1.2.3.jar")
	d.env = append(d.env, "CLASSPATH=.:dist/lockerd-1.2.3.jar")
	d.saveExamples(javaPage, "Export.java", "Mailer.java")
	d.expect(0, "^$", `javac -Xlint:all,-try -Werror -d . Export.java "$CHECKS/Checks.java" "$CHECKS/Threads.java"`)
	d.expect(0, exported, "java Export")
	d.expectSuccessOf("java")
	d.expect(0, "", "cp dist/*.jar "+regexp.MustCompile(`lockerd-\S+\.jar`).FindString(examplesOf(t, javaPage)[0].command))
	d.tryService(javaPage, 143)
	// With few cores, Java does not use its common pool for futures.
	for _, java := range []string{"LC_ALL=C.UTF-8 java", noLocale + "java -XX:ActiveProcessorCount=8"} {
		d.expect(0, `^\[0, 1\]\nbusy\nwithdrawn\nlimit\nbusy\nlimit\nfailed\nfailed\n$`, java+" Checks 2>warnings")
		d.expect(0, "^"+selfWait+"$", java+" -ea Threads")
	}
	d.expect(1, "LockException: "+noLockersh, noLocale+`java=$(command -v java); PATH=$PWD "$java" Threads`)
	d.expect(1, "LockException: "+noLockersh, `java=$(command -v java); PATH=$PWD "$java" Export`)
	d.expect(0, `<artifactId>lockerd</artifactId>\s*<version>1.2.3<`, "jar -xf dist/*.jar META-INF; cat META-INF/maven/io.github.lockerd/lockerd/pom.xml")
}

func TestPackageForNode(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	needInterpreters(t, "node", "npm")
	d := emptyProject(t, newDesk(t), "../client/node", "lockerd-1.2.3.tgz")
	d.saveExamples(nodePage, "export.mjs", "export.cjs", "outbox.mjs", "mailer.mjs")
	d.expect(0, "^lockerd\n$", `echo {} >package.json; cp "$CHECKS"/*.mjs .
		npm install --offline --no-audit --no-update-notifier --loglevel=error ./dist/*.tgz >/dev/null; ls node_modules`)
	d.expect(0, exported, "node export.mjs")
	d.expectSuccessOf("node export.mjs")
	d.expect(0, `^\[ 0, 1 \]\nbusy\nwithdrawn\nwithdrawn\nlimit\nbusy\nlimit\nfailed\nfailed\nlimit\n$`, "node checks.mjs 2>warnings")
	d.expect(0, selfWait, "trap 'cat warnings' EXIT; node nested.mjs 2>warnings")
	d.expect(0, "^for full\nfor plain\n$", `grep -v '"db"' warnings | grep -oE 'deadlock|for (plain|quiet|full|roomy)' | sort`) // db has a reentrant deadlock
	d.expect(0, exported, "node export.cjs")
	d.expectSuccessOf("node export.cjs")
	d.tryService(nodePage, 0)
	d.expect(1, "LockError: "+noLockersh, `node=$(node -p process.execPath); PATH=$PWD "$node" export.mjs`)

	t.Run("TypeScript", func(t *testing.T) {
		needInterpreters(t, "tsc")
		d.t = t
		d.expect(0, "^$", `cp export.mjs export.mts; cp "$CHECKS/types.mts" .; tsc --strict --noEmit --module nodenext --skipDefaultLibCheck export.mts types.mts`)
	})
}

func TestPackageForPython(t *testing.T) {
	t.Parallel()
	d := emptyProject(t, pythonDesk(t, "setuptools, wheel, pip"), "../client/python", "lockerd-1.2.3-py3-none-any.whl")
	d.saveExamples(pythonPage, "export.py", "mailer.py")
	d.expect(0, "", `"$PYTHON" -m pip --isolated --disable-pip-version-check install --no-index --no-cache-dir --target site dist/*.whl`)
	d.env = append(d.env, "PYTHONPATH=site")
	d.expect(0, exported, `"$PYTHON" export.py`)
	d.tryService(pythonPage, 0)
}

func TestNameIsTheSameLockInAllClients(t *testing.T) {
	t.Parallel()
	d := pythonDesk(t, "sys")
	needInterpreters(t, "node", "javac")
	node := start(t, farm.Options{}).Nodes[0]
	d.use(node)
	const name = `Müller/東京🔒:%s\0101$(id)'"*.`
	must(t, os.WriteFile(d.path("name"), []byte(name), 0o600))
	for _, file := range []string{
		javaClient, nodeClient, "../client/python/lockerd.py", "../client/shell/lockerd.sh", "testdata/languages/Name.java", "testdata/languages/name.sh",
	} {
		must(t, os.WriteFile(d.path(filepath.Base(file)), must1(os.ReadFile(file))(t), 0o600))
	}
	d.expect(0, "^$", "javac -d . *.java")

	c := must1(client.NewClient(client.Config{Hosts: []string{node.Client()}}))(t)
	defer c.Close()
	hold := must1(c.Lock(t.Context(), name))(t)
	d.expect(0, `^(busy\n){10}$`, noLocale+"sh name.sh; LC_ALL=C.UTF-8 sh name.sh")
	must(t, hold.Unlock())
	d.expect(0, `^(granted\n){5}$`, noLocale+"sh name.sh")
}

func TestPackagesTakeAnyVersion(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	needInterpreters(t, "node", "npm", "javac")
	d := pythonDesk(t, "setuptools, wheel, pip")
	script := must1(filepath.Abs("../scripts/dist-clients"))(t)
	for _, c := range []struct{ version, node, java, python string }{
		{"1.0.0-early", "1.0.0-early", "1.0.0-early", "1.0.0+early"},
		{"v1.2.3-rc1-4-gabc", "1.2.3-rc1-4-gabc", "v1.2.3-rc1-4-gabc", "1.2.3rc1.post4+gabc"},
		{"2027.01~site:1", "2027.1.0+site.1", "2027.01~site-1", "2027.1+site.1"},
		{"nightly", "0.0.0+nightly", "nightly", "0+nightly"},
	} {
		want := "dist/lockerd-" + c.node + ".tgz\ndist/lockerd-" + c.java + ".jar\ndist/lockerd-" + c.python + "-py3-none-any.whl\n"
		d.expect(0, "^"+regexp.QuoteMeta(want)+"$", "'"+script+"' dist '"+c.version+"' node java python")
	}
}
