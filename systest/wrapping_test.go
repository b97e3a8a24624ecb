package systest

import (
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testhost"
	"github.com/lockerd/lockerd/internal/test/testjob"
	"github.com/lockerd/lockerd/systest/farm"
)

// checksScript begins a script with helpers, in a new directory.
const checksScript = `cd "$(mktemp -d -p /run/jobs/work)"
fail() { echo "not true: $*"; tail -n 20 ./*; exit 1; }
await() { for _ in $(seq 400); do "$@" && return; sleep 0.1; done; fail "$@"; }
want() { [ "$1" = "$2" ] || fail "'$1' = '$2'"; }
`

func TestLogsNamesAndDefaultsOfAnOrdinaryUser(t *testing.T) {
	testenv.NeedRoot(t, "creating hosts needs root")
	t.Parallel()
	if !inside(t, syscall.CLONE_NEWNET) {
		return
	}
	f := newJobFarm(t, farm.Options{Servers: 1, Bare: 1}, "runner")
	f.asRoot(f.host, "mkdir -m 777 /run/jobs/work; mkdir /run/small; mount -n -t tmpfs -o size=8k none /run/small")
	for _, c := range []struct{ name, script string }{
		{"logs shows what was written to /dev/stderr", `
lockersh --lock a --log log echo yesterday
lockersh --lock a --log log 'echo start; echo ERROR >/dev/stderr; exit 1' || want $? 1
want "$(xargs <log)" "yesterday start ERROR"
want "$(lockctl logs a 2>said | xargs)" "start ERROR"`},

		{"an inner call has its own log", `
lockersh --lock b --log outer 'lockersh --lock b --reentrant --log inner "seq 9999; echo end >/dev/stderr; exit 3"; echo $? $(wc -l <inner)'
want "$(cat outer)" "3 10000"`},

		{"the last words after a signal to all processes are kept", `
lockersh --lock c --log log 'trap "echo last words; exit 1" TERM; echo begun; while :; do sleep 0.1; done' 2>said & job=$!
await test -s log
kill $(fuser "$PWD/log" 2>said)
wait $job || true
want "$(tail -1 log)" "last words"`},

		{"the job outlives its copier", `
lockersh --lock d --log log 'echo before; until [ -e go ]; do sleep 0.05; done; seq 99999' & job=$!
await test -s log
for pid in $(fuser "$PWD/log" 2>said); do [ "$(cat /proc/$pid/comm)" != job-log ] || { kill -9 $pid; touch go; }; done
test -e go || fail 'the log has a copier'
wait $job
want "$(wc -l <log)" 100000`},

		{"a run whose output is lost has failed", `
status() { "$@" 2>said && echo 0 || echo $?; }
want "$(status lockersh --lock e --log /run/small/log -- head -c 100000 /dev/zero)" 74
want "$(cat said)" "lockersh: the log /run/small/log is incomplete: 91808 bytes of the output are missing: no space left on device"
lockctl jobs >jobs || true
grep -q '^e .*74' jobs || fail 'the cluster knows of the failure'
want "$(status lockersh --lock e --log /run/small/log 'echo words; exit 3')" 3
want "$(status lockersh --lock e --log /run/small/log true)" 0
want "$(status lockersh --lock e -- lockersh --lock e --reentrant --log /run/small/log echo words)" 74`},

		{"why shows both locks of a name with a colon", `
lockersh --lock deploy:prod -- lockctl why deploy:prod >why 2>said
grep -q 'takes any one of the locks deploy, prod' said || fail 'lockersh warns'
want "$(grep -c -e '^deploy is held' -e '^prod is not held' why)" 2
lockersh --name db:main -- lockctl why db:main >why 2>said
want "$(grep -c ' held' why) $(cat said)" "1 "`},

		{"only a job without a setting gets the servers' failover time", `
export LOCKERD_CLIENT_CONFIG=off IPCLOCKER_HOST=$1 IPCLOCKER_KEY_FILE=/etc/lockerd/client.key
failover() { lockersh --lock f "$@" -- lockersh --locklist --json | sed -n 's/.*"failover_ms": \([0-9]*\).*/\1/p'; }
want "$(failover)" 10000
want "$(failover --failover 20)" 20000
for options in '--failover off' '--lease 20' --exec --ignore-defaults; do want "$options $(failover $options)" "$options "; done
printf '[lockersh]\nfailover = "off"\n' >client.toml
want "$(LOCKERD_CLIENT_CONFIG=$PWD/client.toml failover)" ""`},
	} {
		t.Run(c.name, func(t *testing.T) {
			const fuser = `fuser() { find /proc/[0-9]*/fd -lname "$1" | cut -d/ -f3 | sort -u; }`
			must(t, f.host.Run(testhost.AsUser(limited(t, 2*time.Minute), checksScript+fuser+c.script, f.servers[0].Host)))
		})
	}

	// That job pauses when its host is cut off, and its lock moves on.
	first := startLogged(t, f.site, testjob.Spec{
		Name: "first", Lock: "runner", Host: f.host, Shape: testjob.Shape{Workers: 1, Command: []string{"worker", "1"}},
		Env: []string{testenv.NoConfig, "IPCLOCKER_HOST=" + f.servers[0].Host, "IPCLOCKER_KEY_FILE=/etc/lockerd/client.key"},
	})
	awaitWorkers(t, first)
	next := f.queueNext("runner", testjob.Probe)
	f.cutHost()
	f.awaitTurn(next)
	if takesSteps(first) {
		t.Error("the job works beside the next one")
	}
}

func TestWhatAJobWithDockerSurvives(t *testing.T) {
	needEngines(t)
	t.Parallel()
	if !inside(t, syscall.CLONE_NEWNET) {
		return
	}
	f := dockerEngine.newFarm(t)
	f.prepareMarks()
	for _, c := range []struct{ name, script string }{
		{"runuser", `
lockersh --docker --lock $1 -- runuser -u nobody -- $run --rm job true 2>log || fail 'a user of the engine reaches the relay'
if lockersh --docker --lock $1 -- runuser -u daemon -- docker ps 2>log; then fail 'other users do not'; fi`},

		{"streams", `
lockersh --docker --lock $1 'for p in $(pgrep -x job-docker); do ls -l /proc/$p/fd || true; done' >open 9>stream
grep -q socket: open || fail 'the job has a relay'
if grep -q "$PWD/stream" open; then fail 'the relay has no descriptor of the caller'; fi`},

		// logind removes a user's files in /dev/shm at the last logout.
		{"logout", `
mount -n -t tmpfs none /dev/shm
runuser -u nobody -- lockersh --docker --lock $1 'test -S /dev/shm/.lockersh-*/docker.sock && find /dev/shm -mindepth 1 -delete &&
	timeout 30 sh -c "until [ -S ${DOCKER_HOST#unix://} ]; do sleep 0.05; done" && '"$run --rm job true" 2>log || fail 'the socket is back'`},

		{"smoke", `
lockersh --docker --lock $1 "$run -d --name smoke --restart always job sh /w/work smoke; timeout 1 docker wait smoke; touch checked; exec sleep 100" >log 2>&1 &
await test -e checked
await sh -c '! lockctl why smoke | grep "includes container"'
kill $!
lockersh --lock $1 true
want "$(state smoke) $(docker inspect -f '{{.HostConfig.RestartPolicy.Name}}' smoke)" "running always"`},

		{"stays", `
lockersh --verbose --docker --lock $1 "$run --name stays job sh /w/work stays & until [ -e stays ]; do sleep 0.05; done" >log 2>&1 &
await grep 'lasts until the end of container stays' log
touch stays.end
wait $!`},
	} {
		t.Run(c.name, func(t *testing.T) {
			must(t, f.host.Run(testhost.AsRoot(limited(t, 2*time.Minute), marksScript+c.script, c.name)))
		})
	}
}
