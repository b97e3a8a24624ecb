package systest

import (
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testhost"
	"github.com/lockerd/lockerd/internal/test/testjob"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/systest/farm"
)

// marksScript begins a script whose containers have its directory as /w. "sh /w/work NAME" creates the
// file NAME, runs until NAME.end exists, and notes its stop signal in NAME.got.
const marksScript = `mkdir -m 777 "/run/marks/$1"; cd "/run/marks/$1"
PATH=/run/jobs/bin:$PATH
cat >work <<'END'
for s in TERM USR1; do trap "echo $s >>/w/$1.got; exit 1" $s; done
echo >/w/$1
until [ -e /w/$1.end ]; do sleep 0.1; done
END
run="docker run --network none -v $PWD:/w"
fail() { echo "not true: $*"; cat log; exit 1; }
await() { for _ in $(seq 400); do "$@" && return; sleep 0.1; done; fail "$@"; }
want() { [ "$1" = "$2" ] || fail "'$1' = '$2'"; }
state() { docker inspect -f '{{.State.Status}}' "$@" | xargs; }
touch log
`

func (f *jobFarm) prepareMarks() {
	f.install(lockctl)
	f.asRoot(f.host, "mkdir -m 777 /run/marks")
}

// TestScriptsWithDocker runs scripts as users have them. Each takes the lock $1.
func TestScriptsWithDocker(t *testing.T) {
	needEngines(t)
	testenv.NeedProgram(t, "/usr/bin/docker-compose") // it depends on python3-docker
	t.Parallel()
	if !inside(t, syscall.CLONE_NEWNET) {
		return
	}
	f := dockerEngine.newFarm(t)
	f.prepareMarks()
	for _, c := range []struct{ name, script string }{
		{"sdk", `
lockersh --docker --lock $1 -- /usr/bin/python3 -c 'import docker, os
docker.from_env().containers.run("job", "sh /w/work sdk", name="sdk", network_mode="none", volumes={os.getcwd(): {"bind": "/w"}})' 2>log &
await test -e sdk
await sh -c 'lockctl why sdk | grep "includes container sdk"'
kill $!
lockersh --lock $1 true
want "$(state sdk) $(cat sdk.got)" "exited TERM"`},

		{"compose", `
cat >docker-compose.yml <<END
services:
  db: {image: job, container_name: db, command: sh /w/work db, network_mode: none, volumes: ["$PWD:/w"], restart: always, stop_signal: SIGUSR1}
END
lockersh --docker=all --lock $1 'docker-compose up -d; exit 1' 2>log || true
want "$(state db)" running
docker-compose down 2>log
rm db db.got
lockersh --docker=all --lock $1 'docker-compose up -d && touch up && exec sleep 100' 2>log &
await test -e up -a -e db
kill $!
lockersh --lock $1 true
want "$(state db) $(cat db.got) $(docker inspect -f '{{.HostConfig.RestartPolicy.Name}}' db)" "exited USR1 no"`},

		{"dependency", `
cat >tests.yml <<END
services:
  store: {image: job, container_name: store, command: sh /w/work store, network_mode: none, volumes: ["$PWD:/w"]}
  suite: {image: job, container_name: suite, command: sh /w/work suite, network_mode: none, volumes: ["$PWD:/w"], depends_on: [store]}
END
setsid lockersh --lock $1 -- docker-compose -p tests -f tests.yml up suite >log 2>&1 &
await test -e store -a -e suite
kill -KILL -$!
lockersh --lock $1 true
want "$(state store suite)" "exited exited"`},

		{"signal", `
lockersh --docker --lock $1 -- $run --rm --name once --stop-signal USR1 job sh /w/work once 2>log &
await test -e once
kill $!
lockersh --docker --lock $1 -- $run --rm --name once job true
want "$(cat once.got)" USR1`},

		{"context", `
docker context create staging --docker host=unix:///run/staging.sock
docker volume create data
for choice in 'export DOCKER_CONTEXT=staging' 'docker context use staging'; do
	if lockersh --docker --lock $1 "$choice; docker volume rm data" 2>log; then fail "$choice"; fi
	grep 'chosen the context "staging"' log
done
docker context use default
lockersh --docker --lock $1 -- unshare -m sh -c 'mount -n -t tmpfs private /tmp && docker volume rm data'`},

		{"socket", `
lockersh --docker --lock $1 "$run"' -d --name reaper -v ${DOCKER_HOST#unix://}:/sock job true'
want "$(docker inspect -f '{{range .HostConfig.Binds}}{{println .}}{{end}}' reaper | grep :/sock)" /var/run/docker.sock:/sock`},

		{"implied", `
lockersh --grace 1 --lock $1 -- $run --name implied job sh -c 'echo >/w/implied; while :; do sleep 0.1; done' 2>log &
await test -e implied
kill -KILL $!
want "$(lockersh --lock $1 --timeout 30 -- docker inspect -f '{{.State.Status}}' implied)" exited`},

		{"script", `
start() {
	setsid lockersh --lock $1 "$run --name $2 job sh /w/work $2; true" 2>log &
	await sh -c "test -e $2 && lockctl why $1 | grep 'includes a container'"
}
start $1 obeys
kill -TERM -$!
want "$(lockersh --lock $1 --timeout 30 -- docker inspect -f '{{.State.Status}}' obeys)" exited
start $1 left
kill -KILL -$!
await sh -c 'lockctl why script | grep "container left"'
if lockersh --lock $1 --try true; then fail 'the lock is held'; fi
docker stop left
lockersh --lock $1 --timeout 30 true`},

		// The relay outlives a kill of the others, and has the proof that frees the lock.
		{"orphan", `
lockersh --docker --lock $1 "echo \$PPID >shepherd; exec $run --name orphan job sh /w/work orphan" 2>log &
await test -e orphan
kill -STOP $! $(cat shepherd); kill -KILL $! $(cat shepherd)
want "$(lockersh --lock $1 --timeout 30 -- docker inspect -f '{{.State.Status}}' orphan)" exited`},

		{"unit", `
mkdir "$2/unit"
sh -c 'echo 0 >"$0/cgroup.procs" && exec "$@"' "$2/unit" lockersh --docker --lock $1 -- $run --name unit job sh /w/work unit 2>log &
await test -e unit
echo 1 >"$2/unit/cgroup.kill"
await sh -c 'lockctl why unit | grep "container unit may still run"'
if lockersh --lock $1 --try true; then fail 'the lock is held'; fi
docker stop unit
$(lockctl why $1 | grep -o 'lockctl break .*')
lockersh --lock $1 --try true`},
	} {
		t.Run(c.name, func(t *testing.T) {
			must(t, f.host.Run(testhost.AsRoot(limited(t, 2*time.Minute), marksScript+c.script, c.name, f.cgroup)))
		})
	}
}

// TestAKilledUnitWithoutANode kills lockersh together with its relay, where only ties can tell the cluster.
func TestAKilledUnitWithoutANode(t *testing.T) {
	needEngines(t)
	t.Parallel()
	if !inside(t, syscall.CLONE_NEWNET) {
		return
	}
	f := newJobFarm(t, farm.Options{Servers: 1, Bare: 1}, "cut")
	f.startDocker()
	f.prepareMarks()
	must(t, f.host.Run(testhost.AsRoot(limited(t, 2*time.Minute), marksScript+`
mkdir "$2/unit"
sh -c 'echo 0 >"$0/cgroup.procs" && exec "$@"' "$2/unit" lockersh --docker --lock $1 -- $run --name unit job sh /w/work unit 2>log &
await test -e unit
await sh -c 'lockctl why unit | grep "includes container unit"'

# A new address breaks the relay's tie without a sign.
link=$(ip -o route get "$4" | sed 's/.* dev //; s/ .*//')
old=$(ip -o -4 address show dev "$link" | awk '{print $4}')
ip address del "$old" dev "$link"
ip address add "${old%.*}.222/${old#*/}" dev "$link"
renewed() { [ "$(ss -Htnp state established dst "$4" | grep job-docker | grep -cv '[.]222:')" = 0 ]; }
await renewed "$@"

echo 1 >"$2/unit/cgroup.kill"
if lockersh --lock $1 --timeout $3 true; then fail 'the lock is held'; fi
lockctl why $1 >log
grep 'container unit may still run' log || fail 'why names the container'
docker stop unit
$(grep -o 'lockctl break .*' log)
lockersh --lock $1 --try true`, "unit", f.cgroup, (2*failoverTime).String(), f.servers[0].Host)))

	// Ties that fall silent prevent no failover.
	awaitWorkers(t, dockerEngine.startJob(f, "cut"))
	next := f.queueNext("cut", testjob.Probe)
	f.cutHost()
	f.awaitTurn(next)
}

// Nothing reports the end of a job on a host without a node, so only a pin keeps its lock from failing over.
func TestAKilledClientWithoutANode(t *testing.T) {
	needEngines(t)
	t.Parallel()
	if !inside(t, syscall.CLONE_NEWNET) {
		return
	}
	f := newJobFarm(t, farm.Options{Servers: 1, Bare: 1})
	f.startDocker()
	f.prepareMarks()
	must(t, f.host.Run(testhost.AsRoot(limited(t, 2*time.Minute), marksScript+`
setsid lockersh --grace 1 --lock $1 "$run --name left job sh /w/work left; true" 2>log &
await sh -c 'test -e left && lockctl why client | grep "includes a container"'
kill -KILL -$!
await sh -c 'lockctl why client | grep "container left"'
if lockersh --lock $1 --timeout $2 true; then fail 'the lock is held'; fi
docker stop left
lockersh --lock $1 --timeout 30 true`, "client", (2*failoverTime).String())))
}

// TestScriptsWithPodman uses the network that a rootless Podman has by default, if the machine allows it.
func TestScriptsWithPodman(t *testing.T) {
	needPodman(t)
	testenv.NeedProgram(t, "slirp4netns")
	t.Parallel()
	if !inside(t, syscall.CLONE_NEWNET) {
		return
	}
	f := newJobFarm(t, farm.Options{Servers: 1, Agents: 1}, "failover")
	f.setUpPodman()
	f.prepareMarks()
	network, checkNetwork := "slirp4netns", "pgrep -x slirp4netns || fail 'the service has its network'"
	err := f.host.Run(testhost.AsUser(limited(t, time.Minute), "exec 3<>/dev/net/tun"))
	if err != nil {
		t.Log("the containers run without a network, because an ordinary user cannot open /dev/net/tun; make vmtest tries the network")
		network, checkNetwork = "none", ""
	}
	for _, c := range []struct{ name, script string }{
		{"service", `
lockersh --kill-rest --lock $1 "$run -d job sh /w/work service && sleep 4 && touch up && exec sleep 100" 2>log &
await test -e up
kill $!
lockersh --lock $1 --timeout 30 true
` + checkNetwork + `
touch service.end`},

		{"attached", `
for driver in k8s-file passthrough; do
	lockersh --lock $1 -- $run --rm --log-driver $driver job sh /w/work $driver 2>log &
	await test -e $driver
	sleep 4 # a daemon's age
	kill -KILL $!
	lockersh --lock $1 --timeout 30 test -e $driver.got || fail "$driver has ended"
done`},
	} {
		t.Run(c.name, func(t *testing.T) { f.runWithPodman(t, c.name, `run="$run --network `+network+`"`+c.script) })
	}

	e := podmanEngine
	e.command = []string{"sh", "-c", podmanEnv + "exec podman run --name once --cgroups disabled " + workerContainer}
	first := e.startJob(f, "failover")
	awaitWorkers(t, first)
	next := f.queueNext("failover", testjob.Probe)
	f.cutHost()
	f.awaitTurn(next)
	f.healHost()
	testwait.Within(t, time.Minute, "the end of the first job", isTrue(func() bool { return first.Exit() != nil }))
	f.runWithPodman(t, "name", "$run --rm --name once --network none job true")
}

func (f *jobFarm) runWithPodman(t *testing.T, name, script string) {
	const run = `run="podman run --cgroups disabled --pull never -v $PWD:/w"` + "\n"
	must(t, f.host.Run(testhost.AsUser(limited(t, 2*time.Minute), podmanEnv+marksScript+run+script, name)))
}

func TestStopsOfPodman(t *testing.T) {
	needPodman(t)
	t.Parallel()
	if !inside(t, syscall.CLONE_NEWNET) {
		return
	}
	f := podmanEngine.newFarm(t)
	f.prepareMarks()
	for _, c := range []struct{ name, script string }{
		// The container ends with 1, which its policy would answer with a restart.
		{"signal", `
lockersh --grace 60 --lock $1 -- $run --network none --name signal --restart always --stop-signal USR1 job sh /w/work signal 2>log &
await test -e signal
rm signal
kill -KILL $!
lockersh --lock $1 --timeout 30 true
want "$(cat signal.got) $(podman inspect -f '{{.State.Status}}' signal)" "USR1 exited"
[ ! -e signal ] || fail 'the container has stayed down'`},

		// A stand-in for podman shows the request that only newer releases obey.
		{"policy", `
mkdir -p bundle
echo '{"annotations": {"org.opencontainers.image.stopSignal": "10"}}' >bundle/config.json
printf '#!/bin/sh\necho "$*" >>%s/calls; exit 125\n' "$PWD" >podman
cat >conmon <<'END'
#!/bin/sh
sh -c 'trap "echo >got; exit" USR1; echo $$ >pid; until [ -e end ]; do sleep 0.1; done'
exit
END
chmod 755 podman conmon
lockersh --grace 60 --lock $1 "setsid -f ./conmon -c ID -b bundle -p pid --exit-command $PWD/podman $(
	printf -- '--exit-command-arg %s ' --root "''" container cleanup ID); exec sleep 100" 2>log &
await test -s pid
kill -KILL $!
await test -e got
await grep -x -e '--root  update --restart no ID' calls`},

		// Its client only passes TERM on, which a container's first process ignores by default.
		{"deaf", `
lockersh --grace 1 --lock $1 -- $run --rm --network none job sh -c 'echo >/w/deaf; until [ -e /w/end ]; do sleep 0.1; done' 2>log &
await test -e deaf
kill $!
lockersh --lock $1 --timeout 30 true`},

		{"removed", `
lockersh --lock $1 -- $run --rm --network none --stop-signal USR1 job sh /w/work removed 2>log &
await test -e removed
kill $!
lockersh --lock $1 --timeout 30 true
grep USR1 removed.got`},
	} {
		t.Run(c.name, func(t *testing.T) { f.runWithPodman(t, c.name, c.script) })
	}
}
