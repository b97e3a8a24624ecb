package systest

import (
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/systest/farm"
)

// TestGuideFreesStuckLocks gets the locks of docs/guides/stuck.md stuck in the cluster of lockctl init.
// It then types the page's examples as root on a server, with the real fences and the real name of the dead host.
// The commands of the page's table free the other locks.
func TestGuideFreesStuckLocks(t *testing.T) {
	testenv.NeedRoot(t, "creating hosts needs root")
	t.Parallel()
	if !inside(t, syscall.CLONE_NEWNET) {
		return
	}
	f := start(t, farm.Options{Init: true, Agents: 2})
	awaitLatestFormat(t, f)
	server, worker, doomed := rootShell(t, f.Nodes[0].Machine), nobodyShell(t, f.Nodes[1].Machine), f.Nodes[2]
	server.limit = time.Minute
	pace := testwait.Pace{Limit: time.Minute, Every: 200 * time.Millisecond}

	worker.start("lockersh --lock db -- sleep 600")
	worker.start("lockersh --lock report 'sleep 600 &'")
	worker.start("lockersh --lock upload --notice 1s --for $$; sleep 600")
	rootShell(t, doomed.Machine).start("printf '#!/bin/sh\\nsleep 600\\n' >/run/ssh; chmod +x /run/ssh; lockersh --lock index -- /run/ssh db1 reindex")
	server.run("lockctl pause deploy --reason migration").expect(0, "Paused")
	waiter := worker.start("lockersh --lock deploy -- echo deployed")
	server.until(pace, "lockctl locks index", "exclusive, pinned")
	doomed.Machine.PowerOff()

	actual := []string{"w2", doomed.Hostname()}
	for lock, fence := range map[string]string{"db": "41", "report": "42", "upload": "43", "index": "44"} {
		row := regexp.MustCompile(`(?m)^` + lock + ` +\S+ +(\d+) `)
		server.until(pace, "lockctl locks "+lock, row.String())
		actual = append(actual, fence, row.FindStringSubmatch(server.run("lockctl locks " + lock).output())[1])
	}
	onThisCluster := strings.NewReplacer(actual...)
	rowsOfTable := []example{
		{"lockctl why report", "its command has ended, but the lock is kept by sleep"},
		{"lockctl break --fence 42 report", "^Broken: report, held by "},
		{"lockctl break --fence 43 upload", "^lockctl: upload stays held, because nothing shows that the job with fence 43 on .* has ended within its notice"},
		{"lockctl break --now --fence 43 upload", "^Broken: upload, held by "},
		{"lockctl why deploy", `has paused the lock deploy \(migration\)`},
		{"lockctl resume deploy", "^Resumed"},
	}
	for _, e := range append(examplesOf(t, "../docs/guides/stuck.md"), rowsOfTable...) {
		command, output := onThisCluster.Replace(e.command), onThisCluster.Replace(e.output)
		if strings.HasPrefix(command, "lockctl why") { // it changes nothing, and a state takes time to show
			server.until(pace, command, output)
			continue
		}
		err := matches(server.run(command).output(), output)
		if err != nil {
			t.Fatalf("%s: %v", command, err)
		}
	}
	waiter.expect(0, "deployed\n$")
	server.until(pace, "lockctl locks", "^Nothing is held.\n$")
}
