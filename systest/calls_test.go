package systest

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testhost"
	"github.com/lockerd/lockerd/systest/farm"
)

// copyPrograms copies the clients for Java and Node, and these files of testdata/languages, to dir.
func copyPrograms(t *testing.T, dir string, names ...string) {
	paths := []string{javaClient, nodeClient}
	for _, name := range names {
		paths = append(paths, filepath.Join("testdata/languages", name))
	}
	for _, path := range paths {
		must(t, os.WriteFile(filepath.Join(dir, filepath.Base(path)), must1(os.ReadFile(path))(t), 0o644))
	}
}

// brokenHelper makes the folder "broken", with a lockersh that ends at once if it is to be a helper. It notes each such start.
const brokenHelper = `mkdir broken; real=$(command -v lockersh)
	printf '#!/bin/sh\n[ "$2" != --version ] || { echo >>asked; exit 1; }\nexec %s "$@"\n' "$real" >broken/lockersh
	chmod +x broken/lockersh; `

func TestCallsOfNode(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	needInterpreters(t, "node")
	d := newDesk(t)
	d.use(start(t, farm.Options{}).Nodes[0])
	copyPrograms(t, d.dir, "turns.mjs", "helpers.mjs")
	d.expect(0, `^\(node:\d+\) LockerdWarning: a reentrant call for account outlasts its outer work.*\n(\(Use .*\n)?$`, "node turns.mjs 2>warnings || { cat warnings; exit 1; }; grep -v 'deadlock' warnings")
	d.expect(0, "^$", "lockersh --lock account -- node turns.mjs job")
	d.expect(0, "^$", brokenHelper+`printf '[lockersh]\nlease = "1h"\n' >broken/client.toml; node --no-warnings helpers.mjs`)
}

func TestCallsOfJava(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	needInterpreters(t, "javac")
	d := newDesk(t)
	d.use(start(t, farm.Options{}).Nodes[0])
	copyPrograms(t, d.dir, "Tries.java")
	d.expect(0, "^$", "javac -d . *.java")
	d.expect(0, "^$", "java -ea Tries --quiet; java -ea Tries --quiet --files .")
	d.expect(0, "^1\n$", brokenHelper+`PATH=$PWD/broken:$PATH java -ea Tries --quiet; wc -l <asked`)
	d.expect(0, "^OK", "lockctl jobs --lock cache --check")
}

func TestJavaAndNodeKeepATicketOutOfCommandLines(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	needInterpreters(t, "node", "javac")
	d := newDesk(t)
	d.use(start(t, farm.Options{}).Nodes[0])
	copyPrograms(t, d.dir, "guest.mjs", "Guest.java")
	d.expect(0, "^$", "lockctl reserve board --reason test >ticket && node guest.mjs && javac -d . *.java && java Guest")
}

// A program that is stopped first cannot replace its helper.
var killScripts = map[string]string{
	"helper": "kill -KILL $helper", "program": "kill -KILL $program", "both": "kill -STOP $program; kill -KILL $helper $program",
}

// The grace is long enough for a new helper to start on a busy machine.
func TestKillsOfAProgramAndItsHelper(t *testing.T) {
	testenv.NeedRoot(t, "creating hosts needs root")
	t.Parallel()
	needInterpreters(t, "node", "javac")
	if !inside(t, syscall.CLONE_NEWNET) {
		return
	}
	dir := t.TempDir()
	copyPrograms(t, dir, "Victim.java", "victim.mjs")
	shell{t: t, dir: dir, env: os.Environ()}.run("javac -d . *.java").expect(0, "^$")
	f := start(t, farm.Options{Servers: 1, Agents: 1, Bare: 1, Init: true, Args: []string{"--hangup-grace", "5s"}})
	commands := map[string]string{
		"java": must1(exec.LookPath("java"))(t) + " -XX:-UsePerfData -XX:TieredStopAtLevel=1 Victim",
		"node": strings.TrimSpace(string(must1(exec.Command("node", "-p", "process.execPath").Output())(t))) + " victim.mjs",
	}
	for language, command := range commands {
		for place, host := range map[string]*testhost.Host{"agent": f.Nodes[1].Machine, "bare": f.Bare[0]} {
			t.Run(language+"/"+place, func(t *testing.T) {
				t.Parallel()
				for victims := range killScripts {
					name := language + "-" + place + "-" + victims
					here, elsewhere := rootShell(t, host), rootShell(t, f.Nodes[0].Machine)
					here.env = slices.Concat(here.env, []string{"NAME=" + name, "DIR=" + dir})
					elsewhere.env, elsewhere.limit = here.env, 2*time.Minute
					killAndJudge(t, here, elsewhere, command, victims)
				}
			})
		}
	}
}

// killAndJudge runs the victim program in the shell here, and competes for its locks from elsewhere.
func killAndJudge(t *testing.T, here, elsewhere shell, command, victims string) {
	const enter = awaitFunction + `cd "$DIR"; `
	outsider := elsewhere.start(enter + `lockersh --lock $NAME.taken "echo held; until [ -e $NAME.drop ]; do sleep 0.1; done"`)
	outsider.shows("held")
	program := here.start(enter + command + " $NAME")
	program.shows(`pid \d+\n`)
	_, pid, _ := strings.Cut(program.output(), "pid ")
	elsewhere.run(enter+`waits() { lockctl why $NAME.taken --json | grep -q '"place"'; }; await waits`).expect(0, "^$")
	here.run(`program=$1; helper=$(pgrep -P $program lockersh); `+killScripts[victims], strings.TrimSpace(pid)).expect(0, "^$")

	const others = `touch $NAME.drop; lockersh --all --timeout 60 --lock $NAME.taken:$NAME.0:$NAME.1:$NAME.2:$NAME.3 true; `
	if victims == "helper" {
		program.shows("lost\n")
		program.shows("denied failed\n")
		elsewhere.run(enter+others+`lockersh --lock $NAME --timeout 8 --quiet true`).expect(75, "")
		elsewhere.run(enter + `touch $NAME.finish`)
		program.shows("closed failed\n")
	}
	elsewhere.run(enter+others+`lockersh --lock $NAME --timeout 60 true`).expect(0, "")
	if victims == "helper" {
		here.run(`kill -KILL $1`, strings.TrimSpace(pid)).expect(0, "^$") // it has lived all the time
	}
	must(t, outsider.Wait())
}

// The helper is stopped, so that it reads nothing before the exit.
func TestCleanExitOfNodeWithManyHoldsIsNoCrash(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	needInterpreters(t, "node")
	d := newDesk(t)
	d.use(start(t, farm.Options{}).Nodes[0])
	copyPrograms(t, d.dir, "exits.mjs")
	d.expect(0, "^$", "helper=$(node exits.mjs); kill -CONT $helper")
	d.awaitOutput("Nothing is held", "lockctl locks")
	d.expect(0, "^400\n$", "lockctl jobs --check 2>&1 | grep -c 'has ended without an exit status'")
}

func TestJavaEndsAHelperThatItHasReplaced(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	needInterpreters(t, "javac")
	d := newDesk(t)
	d.use(start(t, farm.Options{}).Nodes[0])
	copyPrograms(t, d.dir, "Moves.java")
	d.expect(0, "^$", `top=$PWD; javac -d . *.java && mkdir 0 && cd 0 && java -ea -cp "$top" Moves "$top"`)
}
