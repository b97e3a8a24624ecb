package systest

import (
	"net"
	"os"
	"strconv"
	"testing"

	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/systest/farm"
)

func TestFloodedAgentShowsAtTheServer(t *testing.T) {
	t.Parallel()
	d := newDesk(t)
	f := d.start(farm.Options{Agents: 1, Files: 128}) // room for 56 clients
	server, agent := f.Nodes[0], f.Nodes[1]
	d.expect(0, "", "lockersh --lock busy --for "+strconv.Itoa(os.Getpid())) // an agent with a hold pings every second
	var conns []net.Conn
	for range 50 {
		conns = append(conns, must1(net.Dial("tcp", agent.Client()))(t))
	}
	d.awaitCheck(server, "limit", 2)
	d.eventually("do: run lockctl doctor a1", "lockctl --addr "+server.HTTP()+" status")
	d.eventually(`there are \d+ client connections`, "lockctl --addr "+server.HTTP()+" doctor a1")
	for _, c := range conns {
		_ = c.Close()
	}
	d.awaitCheck(server, "limit", 0)
}

func TestResumeOfADrainedHostNamesTheOption(t *testing.T) {
	t.Parallel()
	d := newDesk(t)
	d.start(farm.Options{})
	const lockctl = "lockctl --key-file server.key "
	d.expect(0, "Paused", lockctl+"drain n1")
	d.expect(1, "run lockctl resume --node n1\n", lockctl+"resume n1 2>&1")
	d.expect(1, "no grants are held back", lockctl+"resume n2 2>&1")
	d.expect(0, "Resumed", lockctl+"resume --node n1")
}

func TestDataDirectoryOfRootNamesTheCommandThatMendsIt(t *testing.T) {
	t.Parallel()
	testenv.NeedRoot(t, "to run lockerd as two users")
	testenv.NeedProgram(t, "setpriv")
	d := newDesk(t)
	// serve prints the log of a server, and stops the server once it serves.
	const serve = `serve() {
		"$@" ./lockerd --data-dir data --port 0 --peer 127.0.0.1:0 --gossip off --http off --pidstat-port 0 --admin off 2>log &
		until grep -qs ' clients=\|^lockerd: ' log; do sleep 0.1; done; kill $! 2>/dev/null || true; wait; cat log; rm log
	}
	other='setpriv --reuid 65534 --regid 65534 --clear-groups'; `
	d.expect(0, " clients=", serve+`chmod 755 .; cp "$(command -v lockerd)" .; install -d -o 65534 -m 700 data; serve env`)
	d.expect(0, "belongs to root, .* chown -R ", serve+`serve $other | tee said`)
	d.expect(0, " clients=", serve+`sh -c "$(grep -o 'chown -R .*' said)"; serve $other`)
}
