package systest

import (
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testhost"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/systest/farm"
)

// verdictHolders has a script for each kind of holder. It takes the lock $L, waits at most $WAIT seconds for it, and runs
// the shell command $WORK. A holder that reports promises its status in its request.
var verdictHolders = []struct {
	name, script      string
	reports, hasValue bool // hasValue: it sends the status of work that ends
}{
	{"command", `lockersh --lock $L $LIMIT -- sh -c "$WORK"`, true, true},
	{"slot", `lockersh --lock $L --slots 1 $LIMIT -- sh -c "$WORK"`, true, true},
	{"exec", `lockersh --lock $L --exec $LIMIT -- sh -c "$WORK"`, false, false},
	{"shell", `lockersh --lock $L --for $$ --hold 1h $LIMIT && sh -c "$WORK"; :`, false, false},
	{"stdio", `f=$(mktemp -u); mkfifo $f; { read -r _ && sh -c "$WORK"; echo $?; } <$f | lockersh --lock $L --stdio $LIMIT | grep --line-buffered granted >$f`, false, true},
	{"python", `python3 -B -c 'import lockerd, os, subprocess, sys
with lockerd.Lock(os.environ["L"], timeout=float(os.environ["WAIT"])):
    sys.exit(subprocess.call(os.environ["WORK"], shell=True))'`, true, true},
}

// verdictPrelude defines functions for the endings. $1 is the holder's script.
const verdictPrelude = `set +e; cd /run/verdicts; export USER=wrong PYTHONPATH=$PWD WAIT=60 LIMIT= HOLDER="$1"
hold() { WORK=$1 sh -c "$HOLDER"; }
start() { hold "touch $L.began; exec sleep 600" >/dev/null 2>&1 & until test -e $L.began; do kill -0 $! || exit 1; sleep 0.1; done; }
family() { echo $1; for child in $(pgrep -P $1); do family $child; done; }
block() { lockersh --lock $L --for $$ || exit 1; }
`

// verdictEndings has the verdict for each kind of holder: "" for no run, and "doubt" for a run whose host is overdue.
var verdictEndings = []struct {
	name, script string
	want         func(reports, hasValue bool) string
}{
	{"succeeds", `hold 'exit 0'`, func(_, hasValue bool) string { return either(hasValue, "succeeded", "unknown") }},
	{"fails", `hold 'exit 3'`, func(_, hasValue bool) string { return either(hasValue, "failed", "unknown") }},
	{"killed", `start; all=$(family $!); kill -STOP $all; kill -KILL $all`, func(reports, _ bool) string { return either(reports, "failed", "unknown") }},
	{"broken", `start; lockctl break --now $L`, func(_, _ bool) string { return "failed" }},
	{"timeout", `block; WAIT=5 LIMIT='--timeout 5'; hold true`, func(_, _ bool) string { return "failed" }},
	{"skipped", `block; WAIT=0 LIMIT=--try; hold true`, func(_, _ bool) string { return "" }},
	{"host-dies", `start`, func(_, _ bool) string { return "doubt" }},
}

func either(condition bool, yes, no string) string {
	if condition {
		return yes
	}
	return no
}

// daemonShell runs scripts as the user daemon, because the kernel's word for the uid of nobody proves no user.
func daemonShell(t *testing.T, host *testhost.Host) shell {
	sh := rootShell(t, host).as(1)
	sh.limit = 2 * time.Minute
	return sh
}

// verdictOf describes the holder's run under a lock in one word, or says what is wrong with the job.
func verdictOf(j api.Job) string {
	for _, r := range j.Recent {
		if r.User != "daemon" {
			return "a run of " + r.User
		}
	}
	failed := j.LastFailure != nil
	switch {
	case j.OverdueHost != "":
		return "doubt"
	case j.Running > 0:
		return "running"
	case failed && j.OpenFailures == 0:
		return "failed without an open failure"
	case failed != (j.OpenFailures == 1) || failed && j.Open[0].Last.User != "daemon":
		return fmt.Sprintf("the open failures %+v", j.Open)
	case failed:
		return "failed"
	case j.Last == nil:
		return "missing"
	}
	return j.Last.Verdict
}

func TestEachHolderAndEndingHasItsVerdict(t *testing.T) {
	t.Parallel()
	testenv.NeedProgram(t, "python3")
	if !inside(t, syscall.CLONE_NEWNET) {
		return
	}
	f := newJobFarm(t, farm.Options{Servers: 1, Agents: 1, Bare: 1})
	server, bare := f.servers[0].Machine, f.Bare[0]
	awaitLatestFormat(t, f.Farm)
	for _, host := range []*testhost.Host{server, f.host, bare} {
		c := testhost.AsRoot(limited(t, time.Minute), `install -d -m 777 /run/verdicts; cat >/run/verdicts/lockerd.py; chmod 644 /run/verdicts/*`)
		c.Stdin = strings.NewReader(string(must1(os.ReadFile("../client/python/lockerd.py"))(t)))
		must(t, host.Run(c))
	}
	// On this host, no node proves the user, and an owner reads gpu_01_PID_wrong.
	f.asRoot(bare, `python3 -c "import socket; socket.sethostname('gpu_01')"`)

	want := make(map[string]string)
	var holders sync.WaitGroup
	for _, e := range verdictEndings {
		for _, h := range verdictHolders {
			hosts := map[string]*testhost.Host{"server": server}
			switch e.name {
			case "host-dies":
				hosts = map[string]*testhost.Host{"agent": f.host}
			case "succeeds", "fails", "broken":
				hosts["bare"] = bare
			}
			for where, host := range hosts {
				lock := h.name + "." + e.name + "." + where
				if where == "bare" && h.name == "shell" && e.name != "broken" {
					continue // nothing reports the end of a shell on such a host
				}
				want[lock] = e.want(h.reports, h.hasValue)
				if h.name == "python" && e.name == "fails" { // the program has seen its error, and names no job
					want[lock] = "failed without an open failure"
				}
				holders.Go(func() {
					holder := daemonShell(t, host).start(verdictPrelude+"export L="+lock+"\n"+e.script+"\n:", h.script)
					err := holder.Wait()
					if err != nil {
						t.Errorf("%s: %v\n%s", lock, err, holder.output())
					}
				})
			}
		}
		holders.Wait() // all cells at once would starve a call until its time limit
	}
	f.powerOff()

	sh := daemonShell(t, server)
	testwait.Within(t, 90*time.Second, "the verdicts", func() error {
		var jobs []api.Job
		list := sh.run("lockctl jobs --json")
		out, err := list.output(), list.Wait()
		if err != nil || json.Unmarshal([]byte(out), &jobs) != nil {
			return fmt.Errorf("lockctl jobs: %v: %s", err, out)
		}
		var wrong []string
		for _, j := range jobs {
			got := verdictOf(j)
			if want[j.Lock] == "" && j.Runs == 1 && got == "unknown" {
				got = "" // only the shell that has blocked the lock
			}
			if got != want[j.Lock] || j.Last != nil && j.Last.User != "daemon" {
				wrong = append(wrong, fmt.Sprintf("%s: got %q, want %q; its last run is %+v", j.Lock, got, want[j.Lock], j.Last))
			}
		}
		if wrong != nil || len(jobs) != len(want) {
			time.Sleep(time.Second) // each try starts programs
			return fmt.Errorf("%d of %d locks are listed\n%s", len(jobs), len(want), strings.Join(wrong, "\n"))
		}
		return nil
	})

	// The other commands agree.
	sh.start("lockctl runs command.killed.server --json").expect(0, `"verdict": "failed"`)
	sh.start("lockctl usage command.killed.server").expect(0, `1, of which 1 failed`)
	sh.start("lockctl history --failed --user daemon command.killed.server").expect(0, `daemon .* ended without a status`)
	sh.start("lockctl history --failed command.timeout.server").expect(0, `daemon .* gave up`)
	sh.start("lockctl jobs --check command.host-dies").expect(1, `IN DOUBT(?s:.*)a run may be lost`)

	// A failure needs a repetition by its own user, or a dismissal.
	f.asRoot(server, "USER=daemon lockersh --lock command.fails.server -- sh -c 'exit 0'; lockersh --lock roots false || :")
	sh.start("lockersh --lock command.fails.server true; lockctl jobs --check command.fails.server").expect(1, `daemon's exit has failed`)
	sh.start("lockersh --lock command.fails.server -- sh -c 'exit 0'; lockctl jobs --check --quiet command.fails.server").expect(1, `no repetition`)
	sh.start("for s in 3 0; do S=$s lockersh --lock mended 'exit $S' || :; done; lockctl jobs --check --quiet mended").expect(0, `^$`)
	sh.start("lockctl dismiss roots").expect(1, `root stays in trouble`)
	sh.start("lockctl dismiss typo").expect(1, `no such job`)
	sh.start("lockctl dismiss 'slot.fails*'; lockctl jobs --check slot.fails").expect(0, `OK: 0 of`)
	sh.start("lockctl history slot.fails.bare").expect(0, `daemon@.* dismiss`)
	sh.start("lockctl jobs --check --within 1d slot.fails").expect(1, `LATE(?s:.*)no success of daemon's exit`)
	sh.start("lockctl jobs --check --within 1d slot.succeeds").expect(0, `OK: 0 of 2`)
	sh.start("lockctl jobs --check --within 1s slot.succeeds").expect(1, `has last succeeded`)
	sh.start("lockctl dismiss command.host-dies.agent --for 1h; lockctl jobs --check command.host-dies").expect(0, `Silenced: 1`)
	sh.start("lockctl dismiss slot.succeeds.bare --retired; lockctl jobs --check --within 1d slot.succeeds").expect(0, `OK: 0 of 1`)
	f.asRoot(server, "lockctl dismiss '*'; lockctl jobs --check roots; lockctl jobs --check python.killed")

	// A failure on a terminal is listed, and opens nothing.
	sh.start("SHELL=/bin/sh script -qc 'lockersh --lock typed false' /dev/null; lockctl jobs typed; lockctl jobs --check typed").expect(0, `1 of 1 failed(?s:.*)OK: 0 of 1`)
}
