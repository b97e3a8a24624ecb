package systest

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/backup"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/systest/farm"
)

// These environment variables make the tests use more holds and more kills.
const (
	backupHoldsEnv = "SYSTEST_BACKUP_HOLDS"
	backupKillsEnv = "SYSTEST_BACKUP_KILLS"
)

// contents is lockctl's summary of a backup.
type contents struct {
	Cluster string
	Holds   int
	Fence   uint64
	Digest  string `json:"holds_digest"`
}

// vault is a cluster, and a directory for its backups. Commands go to the first server, which is the
// field node.
type vault struct {
	*desk
	farm *farm.Farm
	node *farm.Node
}

func newVault(t *testing.T, o farm.Options) *vault {
	v := &vault{desk: newDesk(t), farm: start(t, o)}
	v.node = v.farm.Nodes[0]
	v.use(v.node)
	v.env = append(v.env, "DATA="+v.node.DataDir())
	return v
}

func (v *vault) contents(command string) (c contents) {
	v.t.Helper()
	must(v.t, json.Unmarshal([]byte(v.expect(0, "", "lockctl --json --timeout 2m snapshot "+command+" 2>/dev/null")), &c))
	return c
}

// fill writes a backup with many holds.
func (v *vault) fill(file string, holds int) contents {
	v.t.Helper()
	m := fsm.New()
	for i := range holds {
		m.Apply(schema.Entry{Proposals: []schema.Proposal{{Command: schema.Acquire{Owner: fmt.Sprint("owner", i), Locks: []string{fmt.Sprint("lock/", i)}}}}})
	}
	must(v.t, backup.Save(v.path(file), backup.Header{Cluster: strings.Repeat("a", 32)}, m.Snapshot()))
	return v.contents("inspect " + file)
}

func (v *vault) wipe() {
	v.node.Kill()
	must(v.t, os.RemoveAll(v.node.DataDir()))
}

// startAndSave starts the server, saves a backup in file, and returns the backup's contents.
func (v *vault) startAndSave(file string) contents {
	v.t.Helper()
	must(v.t, v.node.Start())
	ready(v.t, v.farm)
	return v.contents("save " + file)
}

func TestBackupRestoresToTheSameDigest(t *testing.T) {
	t.Parallel()
	v := newVault(t, farm.Options{})
	holds := number(backupHoldsEnv, 2000)
	want := v.fill("0.backup", holds)
	v.expect(1, "has the data of a server", "lockctl snapshot restore 0.backup --data-dir $DATA")
	v.expect(1, "is in use by another lockerd", "lockctl recover --yes --data-dir $DATA")
	for i := range 2 {
		v.wipe()
		began := time.Now()
		v.contents(fmt.Sprintf("restore - --data-dir $DATA <%d.backup", i))
		got := v.startAndSave(fmt.Sprint(i+1, ".backup"))
		if got.Holds != holds || got.Digest != want.Digest || got.Cluster == want.Cluster || got.Fence < uint64(began.Unix())<<20 {
			t.Fatalf("got %+v, want the holds of %+v in a new cluster, with higher fences", got, want)
		}
		t.Logf("%d holds, digest %s: restored, started and saved in %v", holds, got.Digest, time.Since(began))
		want = got
	}
	v.expect(0, "notice: the cluster replaces a lost one, and grants nothing", "lockctl status")
	v.expect(75, `held by \(settling\)`, "lockersh --lock new --try true")
	v.expect(0, "lock/7 +owner7 +8 ", "lockctl snapshot inspect --locks 2.backup | grep 'owner7 '")
	v.expect(1, "checksum is wrong", "head -c 500 2.backup >short; lockctl snapshot inspect short")
	v.expect(74, "no such file", "lockctl snapshot save nowhere/x")
}

func TestRootRestoresForTheOwnerOfTheDirectory(t *testing.T) {
	t.Parallel()
	if os.Geteuid() != 0 {
		t.Skip("this needs root")
	}
	v := &vault{desk: newDesk(t)}
	v.fill("0.backup", 1)
	v.expect(0, "^(65534 65534\n){2}$", "chmod 755 .; mkdir data; chown 65534:65534 data; lockctl snapshot restore 0.backup --data-dir data >/dev/null; stat -c '%u %g' data/*")
}

func TestServerMakesBackupsByItself(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "backups")
	must(t, os.WriteFile(dir, nil, 0o600))
	v := newVault(t, farm.Options{Args: []string{"--backup-dir", dir, "--backup-every", "1s", "--backup-keep", "1"}})
	v.awaitOutput("warning: the automatic backup failed: .*not a directory", "lockctl status")
	must(t, connect(t, v.node.Client()).lock("ann", "kept", grantTime))
	must(t, os.Remove(dir))
	v.awaitOutput("kept +ann", "lockctl snapshot inspect --locks "+dir+"/*")
	v.awaitOutput("\nBackup +20", "lockctl status")
}

// A user tests a backup, and gives the restored server the --join of the working cluster.
func TestRestoredCopyNeverReplacesAWorkingCluster(t *testing.T) {
	t.Parallel()
	v := newVault(t, farm.Options{Servers: 3, Agents: 2})
	n3, agent, copied := v.farm.Nodes[2], v.farm.Nodes[3], v.farm.Nodes[4]
	holder := connect(t, agent.Client())
	must(t, holder.lock("ann", "kept", grantTime))
	// This agent connected before the cluster was created. Its backup must still have the
	// cluster's id.
	v.awaitOutput("Digest", "lockctl --admin "+agent.Admin()+" snapshot save real.backup")
	cluster := v.contents("inspect real.backup").Cluster
	copied.Kill() // the restored copy will run in place of this agent, on the same ports
	copied.SetAccess("--agent=false", "--peer", copied.Peer(), "--data-dir", v.path("copy"))
	v.contents("restore real.backup --data-dir copy")
	must(t, copied.Start())
	if code := must1(copied.AwaitExit(limited(t, time.Minute)))(t); code != 78 || !strings.Contains(copied.Log(), "the old cluster still works") {
		t.Fatalf("the copy has ended with %d, want 78 and the reason", code)
	}

	// With --settle 0, the copy keeps running. A node that restarts must still rejoin the working
	// cluster, and not the copy.
	v.expect(0, "", "rm -r copy; lockctl snapshot restore real.backup --data-dir copy --settle 0")
	must(t, copied.Start())
	v.awaitOutput("warning: servers of another cluster are in the gossip: "+copied.Name, "lockctl status")
	for _, n := range []*farm.Node{n3, agent} {
		must1(n.Terminate(limited(t, time.Minute)))(t)
		must(t, n.Start())
		v.awaitOutput(`(?s)"cluster": "`+cluster+`".*"ready": true`, "lockctl status --json --addr "+n.HTTP())
		heldBy(t, n.Client(), "kept", "ann")
	}
}

// lockctl and lockerd are killed at random moments. Each time, the result is complete or absent.
func TestKillsLeaveBackupsAndDataCompleteOrAbsent(t *testing.T) {
	t.Parallel()
	kills := number(backupKillsEnv, 2)
	// killed runs a command of lockctl, and kills it after a random delay. The first call for each
	// command is an exception: it lets the command finish, and measures how long it takes. Later calls
	// choose a delay of up to 1.25 times that duration.
	usual := make(map[string]time.Duration)
	killed := func(v *vault, args ...string) {
		c := exec.Command(lockctl, args...)
		c.Dir, c.Env = v.dir, v.env
		began := time.Now()
		must(v.t, c.Start())
		if d := usual[args[1]]; d > 0 {
			defer time.AfterFunc(rand.N(d), func() { _ = c.Process.Kill() }).Stop()
		}
		if err := c.Wait(); usual[args[1]] == 0 {
			must(v.t, err)
			usual[args[1]] = time.Since(began) * 5 / 4
		}
	}
	// killedStart kills the starting server in the same way. It then starts the server again, and
	// returns the contents of a new backup.
	killedStart := func(v *vault, usual *time.Duration) contents {
		if *usual > 0 {
			must(v.t, v.node.Start())
			time.Sleep(rand.N(*usual)) // a random moment
			v.node.Kill()
		}
		began := time.Now()
		must(v.t, v.node.Start())
		ready(v.t, v.farm)
		if *usual == 0 {
			*usual = time.Since(began)
		}
		return v.contents("save now.backup")
	}
	v := newVault(t, farm.Options{})
	want := v.fill("0.backup", 5000)
	count := func(t *testing.T, round func() (complete bool)) {
		defer func(outer *testing.T) { v.t = outer }(v.t)
		v.t = t
		outcomes := make(map[bool]int)
		round() // not counted: the first round measures the times that limit the delays
		for range kills {
			outcomes[round()]++
		}
		t.Logf("%d kills: %d results were complete, %d absent", kills, outcomes[true], outcomes[false])
	}
	same := func(t *testing.T, got contents) {
		t.Helper()
		if got.Digest != want.Digest {
			t.Fatalf("got %+v, want the holds of %+v", got, want)
		}
	}
	var startTime time.Duration
	t.Run("restore", func(t *testing.T) {
		count(t, func() bool {
			v.wipe()
			killed(v, "snapshot", "restore", "0.backup", "--data-dir", v.node.DataDir())
			got := killedStart(v, &startTime)
			if got.Holds > 0 {
				same(t, got)
			}
			return got.Holds > 0
		})
	})
	v.wipe()
	v.contents("restore 0.backup --data-dir $DATA")
	before := v.startAndSave("now.backup")
	t.Run("save", func(t *testing.T) {
		count(t, func() bool {
			must(t, os.RemoveAll(v.path("killed.backup")))
			killed(v, "snapshot", "save", "killed.backup")
			_, err := os.Stat(v.path("killed.backup"))
			if err == nil {
				same(t, v.contents("inspect killed.backup"))
			}
			return err == nil
		})
	})
	t.Run("recover", func(t *testing.T) {
		count(t, func() bool {
			v.node.Kill()
			killed(v, "recover", "--yes", "--data-dir", v.node.DataDir())
			got := killedStart(v, &startTime)
			same(t, got)
			recovered := got.Cluster != before.Cluster
			if got.Fence < before.Fence || !recovered && got.Fence != before.Fence {
				t.Fatalf("got %+v after %+v: the fences are wrong", got, before)
			}
			before = got
			return recovered
		})
	})
	t.Run("upgrade", func(t *testing.T) {
		v := newVault(t, farm.Options{Binary: filepath.Join(programsOf(t, firstRelease), "lockerd")})
		const holds = 200
		w := connect(t, v.node.Client())
		for i := range holds {
			must(t, w.lock("ann", fmt.Sprint("lock", i), grantTime))
		}
		v.node.Kill()
		v.expect(0, "", "cp -a $DATA released")
		v.node.SetBinary(lockerd)
		var first contents
		var startTime time.Duration
		count(t, func() bool {
			v.wipe()
			v.expect(0, "", "cp -a released $DATA")
			got := killedStart(v, &startTime)
			if first == (contents{}) {
				first = got
			}
			if got != first || got.Holds != holds {
				t.Fatalf("got %+v, want %+v with %d holds", got, first, holds)
			}
			return true
		})
	})
}
