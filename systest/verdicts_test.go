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

// verdictFarm runs scripts as the user daemon, whose $USER is wrong.
type verdictFarm struct{ *jobFarm }

func (f verdictFarm) run(host *testhost.Host, script string, args ...string) (string, error) {
	log, err := os.CreateTemp(f.t.TempDir(), "output") // a pipe would make us wait for the holders
	if err != nil {
		return "", err
	}
	defer log.Close()
	c := testhost.AsUser(limited(f.t, 2*time.Minute), script, args...)
	c.Stdout, c.Stderr = log, log
	c.SysProcAttr.Credential = &syscall.Credential{Uid: 1, Gid: 1} // the kernel's word for the uid of nobody proves no user
	err = host.Within(c.Start)
	if err == nil {
		err = c.Wait()
	}
	out, _ := os.ReadFile(log.Name()) // a missing file fails the comparison that follows
	return string(out), err
}

// want runs a script on the server's host, and compares its exit status and a part of its output.
func (f verdictFarm) want(status int, pattern, script string) {
	f.t.Helper()
	out, err := f.run(f.servers[0].Machine, script)
	if exitCode(err) != status || matches(out, pattern) != nil {
		f.t.Errorf("%s: got %v and the output\n%swant status %d and %q", script, err, out, status, pattern)
	}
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
	f := verdictFarm{newJobFarm(t, farm.Options{Servers: 1, Agents: 1, Bare: 1})}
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
				holders.Go(func() {
					out, err := f.run(host, verdictPrelude+"export L="+lock+"\n"+e.script+"\n:", h.script)
					if err != nil {
						t.Errorf("%s: %v\n%s", lock, err, out)
					}
				})
			}
		}
		holders.Wait() // all cells at once would starve a call until its time limit
	}
	f.powerOff()

	testwait.Within(t, 90*time.Second, "the verdicts", func() error {
		var jobs []api.Job
		out, err := f.run(server, "lockctl jobs --json")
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
	f.want(0, `"verdict": "failed"`, "lockctl runs command.killed.server --json")
	f.want(0, `1, of which 1 failed`, "lockctl usage command.killed.server")
	f.want(0, `daemon .* ended without a status`, "lockctl history --failed --user daemon command.killed.server")
	f.want(0, `daemon .* gave up`, "lockctl history --failed command.timeout.server")
	f.want(1, `IN DOUBT(?s:.*)a run may be lost`, "lockctl jobs --check command.host-dies")

	// A failure needs a repetition by its own user, or a dismissal.
	f.asRoot(server, "USER=daemon lockersh --lock command.fails.server -- sh -c 'exit 0'; lockersh --lock roots false || :")
	f.want(1, `daemon's exit has failed`, "lockersh --lock command.fails.server true; lockctl jobs --check command.fails.server")
	f.want(1, `no repetition`, "lockersh --lock command.fails.server -- sh -c 'exit 0'; lockctl jobs --check --quiet command.fails.server")
	f.want(0, `^$`, "for s in 3 0; do S=$s lockersh --lock mended 'exit $S' || :; done; lockctl jobs --check --quiet mended")
	f.want(1, `root stays in trouble`, "lockctl dismiss roots")
	f.want(1, `no such job`, "lockctl dismiss typo")
	f.want(0, `OK: 0 of`, "lockctl dismiss 'slot.fails*'; lockctl jobs --check slot.fails")
	f.want(0, `daemon@.* dismiss`, "lockctl history slot.fails.bare")
	f.want(1, `LATE(?s:.*)no success of daemon's exit`, "lockctl jobs --check --within 1d slot.fails")
	f.want(0, `OK: 0 of 2`, "lockctl jobs --check --within 1d slot.succeeds")
	f.want(1, `has last succeeded`, "lockctl jobs --check --within 1s slot.succeeds")
	f.want(0, `Silenced: 1`, "lockctl dismiss command.host-dies.agent --for 1h; lockctl jobs --check command.host-dies")
	f.want(0, `OK: 0 of 1`, "lockctl dismiss slot.succeeds.bare --retired; lockctl jobs --check --within 1d slot.succeeds")
	f.asRoot(server, "lockctl dismiss '*'; lockctl jobs --check roots; lockctl jobs --check python.killed")

	// A failure on a terminal is listed, and opens nothing.
	f.want(0, `1 of 1 failed(?s:.*)OK: 0 of 1`, "SHELL=/bin/sh script -qc 'lockersh --lock typed false' /dev/null; lockctl jobs typed; lockctl jobs --check typed")
}
