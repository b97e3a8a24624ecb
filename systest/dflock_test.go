package systest

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/systest/farm"
)

var dflockPace = testwait.Pace{Limit: time.Minute, Every: 100 * time.Millisecond}

const (
	keeperOf9  = `$(awk "/^lock:/ { print \$6 }" /proc/$$/fdinfo/9)` // the process that has locked descriptor 9
	killKeeper = "kill -KILL " + keeperOf9
)

// Each host has a lock file of its own under one path, so only the cluster keeps the hosts apart. A job counts the lines
// of a common file, and appends that number later. The nodes are unprivileged, and see no lock of a dead process in /proc.
func TestDflockCountsOnSeveralHostsThroughKills(t *testing.T) {
	testenv.NeedRoot(t, "creating hosts needs root")
	t.Parallel()
	if !inside(t, syscall.CLONE_NEWNET) {
		return
	}
	f := start(t, farm.Options{Init: true, Servers: 3, Agents: 2, Bare: 1})
	dir, agent := t.TempDir(), f.Nodes[3]
	on := func(host shellHost) shell {
		sh := rootShell(t, agent.Machine).on(host)
		sh.limit = 5 * time.Minute
		sh.env = append(sh.env, "D="+dir, "L=/run/count.lock")
		return sh
	}
	victim, other, bare := on(agent), on(f.Nodes[4]), on(f.Bare[0])
	victim.run(`: >$D/log`).expect(0, "")
	lines := func() []string { return strings.Fields(string(must1(os.ReadFile(dir + "/log"))(t))) }
	goesOn := func(after string) {
		before := len(lines())
		dflockPace.Until(t, "further counts after "+after, func() bool { return len(lines()) >= before+3 })
	}

	const count = `n=$(wc -l <$D/log); sleep 0.05; echo $n >>$D/log`
	var workers []*shellRun
	for _, w := range []struct {
		sh   shell
		line string
	}{
		{victim, `(dflock 9 || :; ` + count + `) 9>$L`}, // scripts seldom read the status
		{other, `(dflock 9 || :; ` + count + `) 9>$L`},
		{other, `dflock $L sh -c '` + count + `'`},
		{other, `dflock -F $L sh -c '` + count + `'`},
		{bare, `dflock $L -c '` + count + `'`},
	} {
		workers = append(workers, w.sh.start(`until [ -e $D/end ]; do `+w.line+`; sleep 0.1; done`))
	}
	goesOn("the start")

	// A slow job stays between its read and its write until the cluster has seen the fault.
	const slow = `n=$(wc -l <$D/log); echo held; until [ -e $D/fault ]; do sleep 0.05; done; eval "$ACT"; echo acted
		until [ -e $D/go ]; do sleep 0.05; done; echo $n >>$D/log; rm $D/fault $D/go`
	const withDescriptor = `exec 9>$L; dflock 9; ` + slow
	through := func(fault string, sh shell, script, act string, before, after func()) {
		sh.env = append(sh.env, "ACT="+act, "SLOW="+slow)
		job := sh.start(script)
		job.shows("held")
		before()
		other.run("touch $D/fault").expect(0, "")
		job.shows("acted")
		after()
		other.run("touch $D/go").expect(0, "")
		goesOn(fault)
	}
	nothing := func() {}
	keptByFile := func() { other.until(dflockPace, "lockctl why $L", "kept by the processes that have the file locked") }
	restartAgent := func() { must(t, agent.Start()); ready(t, f) }

	through("a kill of the keeper", victim, withDescriptor, killKeeper, nothing, keptByFile)
	through("a restart of the agent", victim, withDescriptor, "", agent.Kill, restartAgent)
	through("a kill of both", victim, withDescriptor, killKeeper, agent.Kill, func() { restartAgent(); keptByFile() })
	through("a kill of the script", victim, `exec 9>$L; dflock 9; sh -c "$SLOW" & wait`, "kill -KILL $PPID", nothing, nothing)
	through("a kill of dflock", victim, `DFLOCK=$$ exec dflock $L sh -c "$SLOW"`, "kill -KILL $DFLOCK", nothing, nothing)
	through("a kill of the keeper without a node", bare, withDescriptor, killKeeper, nothing, func() {
		other.run("dflock -w 3 $L true").expect(1, "^$")
	})
	through("a kill of a waiting keeper", other, withDescriptor, "", nothing, func() {
		waiter := victim.start(`exec 9>$L; dflock 9 & until keeper=$(pgrep -P $! -x dflock-keeper); do sleep 0.05; done
			kill -KILL $keeper; echo killed; wait; ` + count)
		waiter.shows("killed")
		workers = append(workers, waiter)
	})
	lead := leader(t, f)
	through("a kill of the leader and the keeper", victim, withDescriptor, killKeeper, lead.Kill, keptByFile)
	must(t, lead.Start())

	bare.run(`unshare -pf --mount-proc sh -c 'exec 9>$L; dflock 9; kill -STOP `+keeperOf9+"; "+count+`'`).expect(0, "^$")
	goesOn("the end of a container without a node")

	other.run("touch $D/end").expect(0, "")
	for _, w := range workers {
		w.expect(0, "")
	}
	for i, line := range lines() {
		if line != strconv.Itoa(i) {
			t.Fatalf("line %d has the count %s, so two jobs have overlapped", i, line)
		}
	}
	other.until(dflockPace, "lockctl locks", "^Nothing is held.\n$")
}

func dflockShell(t *testing.T, env ...string) shell {
	return shell{t: t, dir: t.TempDir(), limit: 2 * time.Minute, env: append(env, "PATH="+filepath.Dir(lockersh)+":"+os.Getenv("PATH"))}
}

// awaitKeepers keeps a keeper from outliving its test: without a server, it would retry its release for an hour.
func awaitKeepers(t *testing.T, node *farm.Node) {
	dflockShell(t, "IPCLOCKER_HOST="+node.Client(), testenv.NoConfig).until(dflockPace, "lockersh --locklist | wc -l", "^0\n$")
}

func TestNoScriptOfDflockRunsWithoutItsLockInAnOutage(t *testing.T) {
	t.Parallel()
	f := start(t, farm.Options{})
	node := f.Nodes[0]
	sh := dflockShell(t, "IPCLOCKER_HOST="+node.Client(), "LOCKERD_CLIENT_CONFIG=client.toml")
	must(t, os.WriteFile(sh.dir+"/client.toml", []byte("[lockersh]\ntimeout = 1\nbusy-status = 0\nconnect-tries = 1\n"), 0o644))
	node.Kill()
	waiter := sh.start("exec 9>a; dflock 9; lockersh --locklist")
	failing := map[string]int{"dflock -n -E 0 9 9>b": 69, "dflock -w 0.1 -E 0 9 9>c": 75, "dflock -n -E 0 d echo ran": 69, "dflock e echo ran": 69, "dflock -F f echo ran": 69}
	runs := make(map[string]*shellRun)
	for line := range failing {
		runs[line] = sh.start(line)
	}
	for line, status := range failing {
		runs[line].want(status, "dflock: .*no lock server.*\n")
	}
	waiter.shows("waiting for the cluster")
	must(t, node.Start())
	waiter.want(0, "dflock: waiting for the cluster.*\n/.*/a .*\n")
	awaitKeepers(t, node)
}

func TestDflockTakesTheLocalServerFromClientToml(t *testing.T) {
	t.Parallel()
	newUser(t, nil).start(nil, `printf '[lockersh]\nlocal = true\n' >client.toml; export LOCKERD_CLIENT_CONFIG=$PWD/client.toml
		(dflock 9 && lockersh --locklist) 9>a; dflock -n a echo free`).want(0, "/.*/a .*\nfree\n")
}

func TestHoldOfADescriptorIsItsOwn(t *testing.T) {
	t.Parallel()
	f := start(t, farm.Options{})
	env := []string{"IPCLOCKER_HOST=" + f.Nodes[0].Client(), "LOCKERD_HTTP=" + f.Nodes[0].HTTP(), testenv.NoConfig}
	const prelude = `holds() { lockersh --locklist | grep -c "^$PWD/f "; }; await() { until eval "$1"; do sleep 0.05; done; }; : >f; `
	for name, c := range map[string]struct{ script, output string }{
		"a reader does not keep another's hold": {
			`exec 8<f 9<f; dflock -s 8; dflock -s 9; holds; exec 8<&-; await '[ $(holds) = 1 ]'; lockersh -n --name $PWD/f true; echo $?`, "2\n1\n",
		},
		"nor that of a killed keeper": {
			`exec 8<f 9<f; dflock -s 8; dflock -s 9; ` + killKeeper + `; dflock -s 9; holds; exec 9<&-; await '[ $(holds) = 1 ]'`, "2\n",
		},
		"no writer passes a change to shared": {
			`exec 9<f; dflock 9; lockersh --name $PWD/f echo writer 9<&- & await 'lockersh --locklist --json | grep -A9 "$PWD/f" | grep -q ticket'
			dflock -sn 9; echo "reader $?"; dflock -u 9; wait`, "reader 0\nwriter\n",
		},
		"why says what keeps the lock after the script's end": {
			`(dflock 9; until [ -e end ]; do sleep 0.05; done >/dev/null &) 9<f; lockctl why "$(realpath f)" | grep -c "has the file's descriptor; fuser"
			: >end; await '[ $(holds) = 0 ]'`, "1\n",
		},
		"-u returns after the release": {`exec 9<f; dflock 9; dflock -u 9; holds; :`, "0\n"},
		"flock itself unlocks":         {`exec 9<f; dflock 9; flock -u 9; await '[ $(holds) = 0 ]'`, ""},
		"fcntl": {
			`exec 9<>f; dflock --fcntl -s 9; dflock --fcntl 9; dflock --start 4 --length 4 -u 9; holds
			dflock -n --length 1 f echo ran; echo $?; exec 9<&-; dflock -n --fcntl f echo free`, "1\n1\nfree\n",
		},
		"a killed call leaves the queue": {
			`exec 9<f; dflock 9; dflock 8 8<f 9<&- & await 'lockersh --locklist --json | grep -A9 "$PWD/f" | grep -q ticket'
			kill -KILL $!; exec 9<&-; await '[ $(holds) = 0 ]'`, "",
		},
		"a signal that the script ignores ends no wait": {
			`exec 9<f; dflock 9; trap '' TERM; dflock 8 8<f 9<&- & await 'lockersh --locklist --json | grep -A9 "$PWD/f" | grep -q ticket'
			kill -QUIT $!; kill -TERM $!; exec 9<&-; wait $!; echo $?`, "0\n",
		},
		"any other signal does": {
			`exec 9<f; dflock 9; dflock 8 8<f 9<&- & await 'lockersh --locklist --json | grep -A9 "$PWD/f" | grep -q ticket'
			{ kill -ALRM $!; exec 9<&-; wait $!; } 2>/dev/null; echo $?`, "142\n",
		},
		"a file without a probe is free at once": {
			`mkfifo pipe; for _ in 1 2 3; do (dflock -n 9 && sleep 0.35) 9<>pipe; echo $?; done`, "0\n0\n0\n",
		},
		"a killed job around it leaves no work": {
			`exec 9<f; lockersh --lock "outer$$" -- sh -c 'dflock 9; kill -KILL $$'; lockersh --lock "outer$$" -w 60 echo free; holds`, "free\n1\n",
		},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.NeedProgram(t, "flock")
			dflockShell(t, env...).run(prelude+c.script).want(0, c.output)
		})
	}
	awaitKeepers(t, f.Nodes[0])
}

func TestRuleEndsTheScriptOfADescriptorBeforeItsLockMoves(t *testing.T) {
	testenv.NeedRoot(t, "creating hosts needs root")
	t.Parallel()
	if !inside(t, syscall.CLONE_NEWNET) {
		return
	}
	dir := t.TempDir()
	must(t, os.WriteFile(dir+"/node.toml", []byte("[[rule]]\nprefix = \"/run/moves\"\nmove-after = \"10s\"\n"), 0o644))
	f := start(t, farm.Options{Machines: true, Agents: 1, Args: []string{"--config", dir + "/node.toml"}})
	on := func(n *farm.Node) shell { return dflockShell(t, "IPCLOCKER_HOST="+n.Client(), testenv.NoConfig).on(n) }
	const script = `exec 9>/run/%s; dflock 9; trap 'echo stopped >%s/%[1]s; exit 76' TERM; echo held; sleep 600`
	moves, stays := on(f.Nodes[1]).start(fmt.Sprintf(script, "moves", dir)), on(f.Nodes[1]).start(fmt.Sprintf(script, "stays", dir))
	moves.shows("held")
	stays.shows("held")
	must(t, f.Nodes[1].Cut())
	on(f.Nodes[0]).run(`dflock /run/moves cat $1/moves; dflock -n /run/stays true; echo $?; ls $1`, dir).want(0, "stopped\n(dflock: .* silent .*\n)?1\nmoves\nnode.toml\n")

	// Nothing will free that lock, so both forms say why they wait.
	command, descriptor := on(f.Nodes[0]).start(`dflock /run/stays echo ran`), on(f.Nodes[0]).start(`exec 9>/run/stays; dflock 9; echo ran`)
	const reason = `dflock: waiting: /run/stays is held by .* silent .*\n`
	command.shows(reason)
	descriptor.shows(reason)
	on(f.Nodes[0]).run("LOCKERD_ADMIN="+f.Nodes[0].Admin()+" lockctl break --now /run/stays").expect(0, "Broken")
	command.want(0, reason+"ran\n")
	descriptor.want(0, reason+"ran\n")
}

func TestSecondLockOfAScriptPassesADrain(t *testing.T) {
	t.Parallel()
	f := start(t, farm.Options{})
	awaitLatestFormat(t, f)
	newUser(t, f).start(f.Nodes[0], `exec 8>a 9>b; dflock 8; lockctl drain "$(hostname)" >/dev/null 2>&1
		dflock -n 9; echo $?; dflock -n c echo step; dflock -n d echo new 8>&- 9>&-; echo $?`).want(0, "0\nstep\n1\n")
	awaitKeepers(t, f.Nodes[0])
}
