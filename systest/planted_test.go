package systest

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/jepsen/overlay"
	"github.com/lockerd/lockerd/systest/farm"
)

// plantedBugs has two bugs, which the name of a lock sets off. It also makes snapshots frequent, and the log short.
var plantedBugs = []overlay.Patch{
	{
		File: "fsm/schema/records_codec.go", Old: "	b = wire.AppendStrings(b, h.Locks)\n",
		New: "	b = wire.AppendStrings(b, h.Locks)\n	if h.Locks[0] == \"misencoded\" {\n		b = append(b, 0xff)\n	}\n",
	},
	{File: "fsm/grant.go", Old: "	m.fence++\n", New: "	m.fence++\n	if locks[0] == \"poison\" {\n		panic(\"planted\")\n	}\n"},
	{File: "cluster/config.go", Old: "c.SnapshotBytes = 64 << 20", New: "c.SnapshotBytes = 16 << 10"},
	{File: "cluster/raftnode.go", Old: "trailingLogs = 4096", New: "trailingLogs = 4"},
}

func TestPlantedBugs(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	flags := must1(overlay.Write(t.Context(), must1(filepath.Abs(".."))(t), t.TempDir(), plantedBugs))(t)
	must(t, testenv.BuildWith(flags, dir, "lockerd", "lockctl"))
	t.Run("encoder", func(t *testing.T) { t.Parallel(); survivesMistakeOfEncoder(t, dir) })
	t.Run("panic", func(t *testing.T) { t.Parallel(); returnsAfterPanicInTable(t, dir) })
}

// fillLog takes enough locks for a snapshot of a server with plantedBugs, and keeps them.
func (v *vault) fillLog(prefix string) {
	v.t.Helper()
	c := connect(v.t, v.node.Client())
	for i := range 20 {
		must(v.t, c.lock("ann", fmt.Sprint(prefix, i, strings.Repeat("x", 1000)), grantTime))
	}
}

func survivesMistakeOfEncoder(t *testing.T, programs string) {
	backups := t.TempDir()
	v := newVault(t, farm.Options{
		Binary: filepath.Join(programs, "lockerd"), Servers: 3,
		Args: []string{"--backup-dir", backups, "--backup-every", "1s", "--backup-keep", "1"},
	})
	const snapshots = "ls $DATA/snapshots | grep -v tmp"
	inspect := "lockctl snapshot inspect " + backups + "/n1-*"
	v.fillLog("early")
	v.awaitOutput(`^\d+-\d+-\d+\n`, snapshots)
	v.awaitOutput("Table +20 holds", inspect)

	must(t, connect(t, v.node.Client()).lock("ann", "misencoded", grantTime))
	v.fillLog("late")
	for _, n := range v.farm.Nodes {
		v.awaitCheck(n, "snapshot", 2) // fires LockerdWarning
		v.awaitCheck(n, "backup", 2)
	}
	for _, warning := range []string{
		"the last snapshot has failed: .*cannot be read back", "the automatic backup failed: .*cannot be read back",
		"the last snapshot of server n2 has failed", "the automatic backups of server n3 fail",
	} {
		v.awaitOutput("NOT HEALTHY.*"+warning, `lockctl status | tr -s '\n ' ' '`)
	}
	v.expect(0, "Table +20 holds", inspect)
	v.expect(0, "cannot be read back", "lockctl snapshot save now.backup || test ! -e now.backup")
	good := v.expect(0, "", snapshots)
	v.fillLog("last")

	for _, n := range v.farm.Nodes {
		n.Kill()
	}
	for _, n := range v.farm.Nodes {
		must(t, n.Start())
	}
	ready(t, v.farm)
	for _, n := range slices.Backward(v.farm.Nodes) {
		v.use(n)
		v.expect(0, "^61\n$", "lockctl locks | grep -cw ann")
	}
	v.awaitCheck(v.node, "snapshot", 2)
	v.expect(0, "^"+good+"$", snapshots)

	v.expect(0, "", "lockctl break --now misencoded")
	v.fillLog("after")
	v.awaitCheck(v.node, "snapshot", 0)
	v.awaitOutput("Table +80 holds", inspect)
}

// returnsAfterPanicInTable follows "All servers crash at one entry" in the guide to troubleshooting.
func returnsAfterPanicInTable(t *testing.T, programs string) {
	v := newVault(t, farm.Options{Binary: filepath.Join(programs, "lockerd"), Servers: 3, Agents: 1})
	servers, agent := v.farm.Nodes[:3], v.farm.Nodes[3]
	awaitLatestFormat(t, v.farm)
	v.fillLog("kept")
	v.awaitOutput(`^\d+-\d+-\d+\n`, "ls $DATA/snapshots")
	v.background("job", `lockersh --lock db sh -c 'touch began; until [ -e finish ]; do sleep 0.2; done'`)
	v.awaitOutput("began", "ls")
	before := v.contents("save before.backup")

	first := must1(v.farm.AwaitLeader(limited(t, time.Minute)))(t)
	client := v.shell().start("IPCLOCKER_HOST=" + agent.Client() + " exec lockersh --lock poison true")
	entry := awaitCrash(t, first)
	for _, n := range servers { // a restart does not help
		n.Kill()
	}
	for _, n := range servers {
		must(t, n.Start())
	}
	var crashed *farm.Node
	testwait.Within(t, time.Minute, "another crash", func() error {
		i := slices.IndexFunc(servers, func(n *farm.Node) bool { return !n.Running() })
		if i < 0 {
			return errors.New("all servers run")
		}
		crashed = servers[i]
		return nil
	})
	if again := awaitCrash(t, crashed); again != entry {
		t.Fatalf("the second crash names entry %s, want %s", again, entry)
	}

	for _, n := range servers {
		n.Kill()
	}
	client.kill()
	agent.Kill()
	recovery := filepath.Join(programs, "lockctl") + " recover --yes --settle 1 --data-dir " + crashed.DataDir()
	v.expect(1, `^lockctl: .*"poison".* add --before `+entry+"\n$", recovery)
	v.expect(1, "the log ends before entry 99999", recovery+" --before 99999")
	v.expect(1, "entry 1 is part of a snapshot", recovery+" --before 1")
	v.expect(0, "(?s)21 holds.*The entries "+entry+` to \d+ are left out.*Recovered`, recovery+" --before "+entry)
	must(t, crashed.Start())
	must(t, crashed.AwaitReady(limited(t, time.Minute)))
	for _, n := range servers {
		if n != crashed {
			must(t, os.RemoveAll(n.DataDir()))
			must(t, n.Start())
		}
	}
	must(t, agent.Start())
	ready(t, v.farm)

	v.expect(0, "^20\n$", "lockctl locks | grep -c ^kept")
	v.expect(0, "", fmt.Sprintf(`IPCLOCKER_HOST=%s lockersh --lock new sh -c 'test $LOCKER_FENCE -gt %d'`, agent.Client(), before.Fence+1))
	v.expect(0, "held by", "lockctl why db")
	v.awaitOutput("^0\n$", "touch finish; cat job.status")
}

// awaitCrash returns the entry that the last line of a server's log names.
func awaitCrash(t *testing.T, n *farm.Node) string {
	t.Helper()
	code := must1(n.AwaitExit(limited(t, time.Minute)))(t)
	lastLine := regexp.MustCompile(`\nlockerd: .* log entry (\d+), .*"poison" of the user ".+" on the host ".+" through the node "a1": "planted".* --before \d+\n$`)
	found := lastLine.FindStringSubmatch(n.Log())
	if code != 70 || found == nil {
		t.Fatalf("%s has ended with %d, want 70 and a last line that names the entry and its sender", n.Name, code)
	}
	return found[1]
}
