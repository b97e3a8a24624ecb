package systest

import (
	"testing"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

// loadJob writes 300 transactions to a database in WAL mode. It waits in the middle of each hundredth one.
const loadJob = `import os, sqlite3, time
db = sqlite3.connect("db"); db.execute("pragma journal_mode=wal"); db.execute("pragma synchronous=off")
db.execute("create table if not exists result(name primary key) without rowid")
for step in range(300):
    with db:
        db.executemany("insert or replace into result values(?)", [("%d %d" % (i, step),) for i in range(100)])
        if step % 100 == 50:
            print("at", step, "with", open(os.environ["LOCKERSH_SLOTS_FILE"]).read().strip(), flush=True)
            while not os.path.exists("gate%d" % step):
                if os.path.exists("crash"): os.kill(os.getpid(), 9)
                time.sleep(0.05)
print(db.execute("pragma integrity_check").fetchone()[0], db.execute("select count(*) from result").fetchone()[0])
`

func TestDatabaseJobInAPoolContinuesOrSaysWhyNot(t *testing.T) {
	testenv.NeedProgram(t, "python3")
	d := newUserHosts(t, "w1 w2")
	if d == nil {
		return
	}
	const job = "lockersh --lock load --slots cpu=2 --take cpu=2 --preemptible --min-run 0 --checkpoint ckpt --checkpoint-every 1h -- python3 load.py"
	d.expect(0, "", "cat >/run/ann/load.py <<'END'\n"+loadJob+"END\nchmod 644 /run/ann/load.py")
	d.expect(0, "", startAsAnn("w1", "w1", job))
	d.eventually("at 50 with 0,1", "cat /run/ann/w1.log")

	// The job gives way to an urgent job that needs only its slots.
	d.expect(0, "urgent", asAnn("w2", "lockersh --slots cpu=2 --take cpu=1 --priority 5 echo urgent"))
	d.eventually("(?s)restored from a checkpoint.*last good checkpoint is from 2.*locked or mapped them: /run/ann/db", asAnn("w2", "lockctl why load"))
	d.expect(0, "if the host dies.*/run/ann/db", "cat /run/ann/w1.log")
	d.expect(0, "OK", asAnn("w2", "lockctl jobs --lock load --check")) // nobody has to act on that warning

	// A move keeps the database and the memory together.
	d.expect(0, "", startAsAnn("w2", "w2", job))
	d.eventually(`"ticket"`, onHost("lock1", "lockctl locks --json load"))
	d.expect(0, `Giving way: 1\. Staying: 0\.\nHas continued on w2: .*\n$`, onHost("lock1", "lockctl drain w1 --move --wait"))
	d.eventually("drained by .*continued on w2", asAnn("w2", "lockctl history load"))
	d.expect(0, "", onHost("lock1", "lockctl resume --node w1; touch /run/ann/gate50"))
	d.eventually("at 150", "cat /run/ann/w1.log") // the job keeps its first log

	// After a crash, the database is newer than the checkpoint.
	d.expect(0, "", "touch /run/ann/crash")
	d.eventually("status 137\n", "cat /run/ann/w2.log")
	d.expect(0, "", "rm /run/ann/crash")
	d.eventually(`"/run/ann/db[-a-z]*", which has changed.*anew, first run: rm .*\nstatus 71\n`, "cat /run/ann/w1.log")
	d.expect(1, "load", asAnn("w1", "lockctl jobs --check"))
	d.expect(0, "", asAnn("w1", `eval "$(sed -n 's/.*first run: //p' w1.log)"`))

	// The standby of the fresh start only passes the status on.
	d.expect(0, "", startAsAnn("w1", "fresh", job))
	d.eventually("at 150", "cat /run/ann/fresh.log")
	d.expect(0, "", startAsAnn("w2", "standby", job))
	d.eventually(`"ticket"`, onHost("lock1", "lockctl locks --json load"))
	d.expect(0, "", "touch /run/ann/gate150 /run/ann/gate250")
	d.eventually("ok 30000\nstatus 0\n", "cat /run/ann/fresh.log")
	d.eventually("has already ended on w1.*\nstatus 0\n", "cat /run/ann/standby.log")
	d.expect(0, "^1\n$", asAnn("w1", `lockctl runs load --json | grep -c '"status": 0'`))
}

func TestDrainNamesTheJobsThatLoseWork(t *testing.T) {
	testenv.NeedProgram(t, "python3")
	d := newUserHosts(t, "w1 w2")
	if d == nil {
		return
	}
	// A job with an open TCP connection cannot be saved.
	const job = `lockersh --lock unsaved --preemptible --min-run 0 --checkpoint ckpt --checkpoint-every 1 -- python3 -c 'import os, socket, time
server = socket.create_server(("127.0.0.1", 0)); client = socket.create_connection(server.getsockname())
print("begins", flush=True)
while not os.path.exists("end"): time.sleep(0.05)'`
	d.expect(0, "", startAsAnn("w1", "w1", job))
	d.expect(0, "", startAsAnn("w1", "plain", "lockersh --lock plain --preemptible sleep 600"))
	d.eventually("checkpoints fail", asAnn("w1", "lockctl why unsaved"))
	d.eventually("gives way", asAnn("w1", "lockctl why plain"))
	d.expect(0, "", startAsAnn("w2", "w2", job))
	d.eventually(`"ticket"`, onHost("lock1", "lockctl locks --json unsaved"))
	d.expect(0, "(?s)Cannot be saved, and runs on.*: unsaved, .*there is no good one yet", onHost("lock1", "lockctl drain w1 --move >/run/drain 2>&1; cat /run/drain"))
	d.expect(0, "Is ended without a checkpoint: plain, ", "cat /run/drain")
	d.eventually("runs on, because it could not be saved", "cat /run/ann/w1.log")
	d.expect(0, "", asAnn("w2", "lockersh --lock unsaved --priority 1 true"))
	d.expect(0, "next run of the command starts from the beginning", "cat /run/ann/w1.log")
	d.eventually("begins", "cat /run/ann/w2.log")
	d.expect(0, "", "touch /run/ann/end")
	d.eventually("status 0\n", "cat /run/ann/w2.log")
	d.eventually("drained by", asAnn("w2", "lockctl history plain"))
	d.expect(1, "^0\n$", asAnn("w2", "lockctl history unsaved | grep -c continued"))
}
