package command

import (
	"fmt"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/shtest"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

// A copy of the shell stands for Docker's client, and reads its verb as a script.
func TestTheLockStaysForTheContainerOfAKilledClient(t *testing.T) {
	testenv.Slow(t)
	const (
		tools = `cp /bin/sh docker; export DOCKER_HOST=unix://$PWD/none
echo 'echo $$ >pid; trap "$ON_TERM" TERM; until test -e end; do sleep 0.05; done' | tee run exec >build
why() { lockctl why $A | grep -q "$1"; }
start() { setsid lockersh --lock $A "$@" 2>said & job=$!; await test -s pid; }
noted() { await why 'includes a container'; }
stays() { await why 'a container .* may still run'; lockersh --lock $A --try true 2>/dev/null; echo $?; }
obey() { $(grep 'not released' said | grep -o 'lockctl break --now --fence [^;]*') >/dev/null; }
free() { lockersh --lock $A -q echo free; }
told() { grep -c "$1" said; }
`
		script = `start './docker run; true'; noted; `
		stays  = `; stays; told 'is not released.*--docker'; obey; free`
	)
	admin := t.TempDir() + "/a"
	run, lockctl := shtest.StartNode(t, "--admin", admin), testenv.Program(t, "lockctl")
	connect := fmt.Sprintf("lockctl() { %s --admin %s \"$@\"; }\n", lockctl, admin)
	for i, c := range []struct{ name, script, out string }{
		{"all are killed at once", script + `kill -KILL -$job` + stays, "75 1 free"},
		{"the client ignores TERM, and is killed", script + `kill -TERM -$job; await grep -q 'lasts until.*stop the container of docker' said; kill -KILL $(cat pid)` + stays, "75 1 free"},
		{"the script ends with the status of its client", `start './docker run; exit $?'; noted; kill -KILL $(cat pid)` + stays, "75 1 free"},
		{"lockersh kills the client", `start --kill-rest --grace 0.1 './docker run; true'; noted; kill $job` + stays, "75 1 free"},
		{"the command is a client without an engine", `start -- ./docker run; noted; kill -KILL $job` + stays, "75 1 free"},
		{"exec exits at a signal", `export ON_TERM='exit 0'; start './docker exec; true'; noted; kill -TERM -$job` + stays, "75 1 free"},
		{"the shepherd is killed too", `start 'echo $PPID >shepherd; ./docker run; true'; noted
			kill -STOP $job; kill -KILL $(cat shepherd) -$job; stays`, "75"},
		{"a newer job waits", `start --replace --grace 0.1 './docker run; true'; noted
			lockersh --lock $A --replace -q touch ran & await why 'may still run'; test -e ran; echo $?; await grep -q 'not released' said; obey; await test -e ran`, "1"},

		{"the container obeys TERM", `export ON_TERM='sleep 0.2; exit 143'; ` + script + `kill -TERM -$job; free; told 'may still run'`, "free 0"},
		{"the container outlives its script", script + `kill $job; await grep -q 'lasts until' said; >end; free; told 'may still run'`, "free 0"},
		{"the container has ended long before", `start './docker run; sleep 100'; noted; >end
			over() { ! why container; }; await over; kill -KILL -$job; free`, "free"},
		{"a build is cancelled", `start --kill-rest --grace 0.1 './docker build; true'; kill $job; free`, "free"},
		{"a person breaks the lock", `start --grace 0.1 './docker run; true'; noted; lockctl break $A >/dev/null; wait $job; free; told 'may go on without'`, "free 1"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			out, err := run(t, "sh", fmt.Sprint(connect, "A=job", i, "\n", tools, c.script)).CombinedOutput()
			if got := strings.Join(strings.Fields(string(out)), " "); err != nil || got != c.out {
				t.Errorf("got %q, %v; want %q", got, err, c.out)
			}
		})
	}
}
