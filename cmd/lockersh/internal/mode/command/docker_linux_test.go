package command

import (
	"fmt"
	"net"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/shtest"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

// startEngine serves the socket DIR/s. Its one container runs until the file DIR/end exists. It fails while DIR/down exists.
func startEngine(t *testing.T) (dir string) {
	dir, err := os.MkdirTemp("", "engine") // the path of t.TempDir may be too long for a socket
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	l, err := net.Listen("unix", dir+"/s")
	if err != nil {
		t.Fatal(err)
	}
	exists := func(name string) bool {
		_, err := os.Stat(dir + "/" + name)
		return err == nil
	}
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		switch {
		case exists("down"):
			w.WriteHeader(http.StatusInternalServerError)
		case q.URL.Path == "/containers/json":
			fmt.Fprintf(w, `[{"Id": "1", "Names": ["/box"], "Created": %d}]`, time.Now().Unix())
		case q.URL.Path == "/containers/1/json":
			fmt.Fprintf(w, `{"Name": "/box", "State": {"Running": %v}, "Config": {"Image": "image", "AttachStdout": true}, "ExecIDs": ["2"]}`, !exists("end"))
		default:
			fmt.Fprintf(w, `{"ID": "2", "Running": %v, "OpenStdout": true}`, !exists("end"))
		}
	})}
	go server.Serve(l)
	t.Cleanup(func() { server.Close() })
	return dir
}

// A copy of the shell stands for Docker's client, and reads its verb as a script.
func TestTheEngineSaysHowLongACutShortJobKeepsItsLock(t *testing.T) {
	testenv.Slow(t)
	const (
		tools = `cp /bin/sh docker; export E DOCKER_HOST=unix://$E/s
echo 'echo $$ >pid; trap "$ON_TERM" TERM; until test -e $E/end; do sleep 0.05; done' | tee run exec >build
why() { lockctl why $A | grep -q "$1"; }
start() { setsid lockersh --lock $A "$@" 2>said & job=$!; await test -s pid; }
noted() { await why 'includes a container'; }
held() { await why "$1"; lockersh --lock $A --try true 2>/dev/null; echo $?; }
obey() { $(grep -o 'lockctl break --now [^;]*' said | tail -1) >/dev/null; }
free() { lockersh --lock $A -q echo free; }
told() { grep -c "$1" said; }
`
		script = `start './docker run image; true'; noted; `
		stays  = `; held 'kept by container box'; >$E/end; free`
	)
	admin := t.TempDir() + "/a"
	run, lockctl := shtest.StartNode(t, "--admin", admin), testenv.Program(t, "lockctl")
	connect := fmt.Sprintf("lockctl() { %s --admin %s \"$@\"; }\n", lockctl, admin)
	for i, c := range []struct{ name, script, out string }{
		{"all are killed at once", script + `kill -KILL -$job` + stays, "75 free"},
		{"the client exits in a broken pipe", `export ON_TERM='exit 1'; ` + script + `kill -TERM -$job; wait $job` + stays + `; told lockersh; true`, "75 free 0"},
		{"the script ends with the status of its client", `start './docker run image; exit $?'; noted; kill -KILL $(cat pid)` + stays, "75 free"},
		{"lockersh kills the client", `start --kill-rest --grace 0.1 './docker run image; true'; noted; kill $job` + stays, "75 free"},
		{"exec exits at a signal", `export ON_TERM='exit 0'; start --verbose './docker exec box; true'; noted; kill -TERM -$job
			held 'kept by docker exec in box'; told 'free by itself'; >$E/end; free`, "75 1 free"},
		{"the engine fails for a while", script + `>$E/down; kill -KILL -$job; await grep -q 'cannot ask the engine' said; >$E/end
			held 'work of docker'; rm $E/down; free`, "75 free"},
		{"the engine is unknown", `DOCKER_HOST=ssh://; start -- ./docker run image; noted; kill -KILL -$job
			await grep -q 'cannot ask its engine' said; held 'work of docker'; obey; free`, "75 free"},
		{"a later call gives advice that works", `DOCKER_HOST=ssh://; start -- ./docker run image; noted; kill -KILL -$job
			await why 'work of docker'; lockersh --lock $A --try true 2>said; told 'break --now'; obey; >$E/end; lockersh --lock $A --try -q echo free`, "1 free"},
		{"the shepherd is killed too", `start 'echo $PPID >shepherd; ./docker run image; true'; noted
			kill -STOP $job; kill -KILL $(cat shepherd) -$job; held 'may still run'`, "75"},
		{"a newer job waits", `start --replace --grace 0.1 './docker run image; true'; noted
			lockersh --lock $A --replace -q touch ran & await why 'kept by container'; test -e ran; echo $?; >$E/end; await test -e ran; wait`, "1"},
		{"a plain break waits", `start --grace 0.1 './docker run image; true'; noted; lockctl break $A >/dev/null 2>&1 &
			await grep -q 'lost the lock' said` + stays + `; wait`, "75 free"},

		{"the container obeys TERM", `export ON_TERM='>$E/end; exit 0'; start 'trap "exit 0" TERM; ./docker run image; true'; noted
			kill -TERM -$job; wait $job; echo $?; free`, "0 free"},
		{"the container is another job's", `start './docker run other; true'; noted; kill -KILL -$job; free`, "free"},
		{"the container has ended long before", `DOCKER_HOST=ssh://; start './docker run image; sleep 100'; noted; >$E/end
			over() { ! why container; }; await over; kill -KILL -$job; free`, "free"},
		{"a build is cancelled", `start --kill-rest --grace 0.1 './docker build; true'; kill $job; free`, "free"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			out, err := run(t, "sh", fmt.Sprint(connect, "A=job", i, " E=", startEngine(t), "\n", tools, c.script)).CombinedOutput()
			if got := strings.Join(strings.Fields(string(out)), " "); err != nil || got != c.out {
				t.Errorf("got %q, %v; want %q", got, err, c.out)
			}
		})
	}
}
