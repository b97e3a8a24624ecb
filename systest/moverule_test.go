package systest

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/systest/farm"
)

// newRuledDesk starts one server, whose rules move the locks below m/.
func newRuledDesk(t *testing.T) (*desk, *farm.Node) {
	testenv.Slow(t)
	t.Parallel()
	d := newDesk(t)
	d.expect(0, "", `printf '[[rule]]\nprefix = "%s"\nmove-after = "%s"\n' m/ 10s m/long 20s m/not off >rules.toml`)
	return d, start(t, farm.Options{Args: []string{"--config", d.path("rules.toml")}}).Nodes[0]
}

func TestOnlyHoldsThatCanHeedMoveAfterGetItsTime(t *testing.T) {
	d, n := newRuledDesk(t)
	d.use(n)
	const fate = `lockctl why m/a`
	const ruled, longer, stays = "fails over if its host is silent for 10s", "fails over if its host is silent for 20s", "if its host dies, the lock stays held"
	for line, want := range map[string]string{
		"lockersh --lock m/a -- " + fate:                                         ruled,
		"lockersh --lock m/a --slots 2 -- " + fate:                               ruled,
		"lockersh --lock m/a --files . --accept-late-writes -- " + fate:          ruled,
		"lockersh --lock m/a:m/long --all -- " + fate:                            longer,
		"lockersh --lock m/a:m/not --all -- " + fate:                             stays,
		"lockersh --lock m/a:other --all -- " + fate:                             stays,
		"lockersh --lock m/a --failover off -- " + fate:                          stays + "(?s:.*)does not follow move-after",
		"lockersh --lock m/a --failover 20 -- " + fate:                           longer,
		"lockersh --lock m/a --lease 30 -- " + fate:                              "comes free if its host is silent for 30s",
		"lockersh --lock m/a --ignore-defaults -- " + fate:                       stays,
		"lockersh --lock m/a --files . -- " + fate:                               stays,
		"lockersh --lock m/a --no-accept-late-writes -- " + fate:                 stays,
		"lockersh --lock m/a --exec -- " + fate:                                  stays,
		"lockersh --lock m/a --for $$; " + fate:                                  ruled,
		"lockersh --lock m/a --for $$; lockersh -q --lock m/a --for $$; " + fate: ruled,
		"lockersh --lock m/a --for $$ --hold 1m; " + fate:                        "until its time limit ends",
		"lockersh --lock m/a -v true":                                            "silent for 10s; move-after in a lock rule sets that time",
		"lockersh --lock other -v true":                                          "can also let it move by move-after",
		"lockersh --lock other -- lockctl why other":                             "a lock rule with move-after would",
		"lockctl doctor jobs | grep ^move-after":                                 `"m/long" 20s, "m/not" off, "m/" 10s; .* more than 5s`,
	} {
		d.expect(0, want, line)
	}
}

// Each holder first works for longer than the rule's time. Then the server hangs.
func TestHoldersUnderMoveAfterAreToldOrPausedInAnOutage(t *testing.T) {
	d, n := newRuledDesk(t)
	d.use(n)
	d.env = append(d.env, "PYTHONPATH="+must1(filepath.Abs("../client/python"))(t), "NODE_CLIENT="+must1(filepath.Abs(nodeClient))(t))
	const (
		untilEnd = `until [ -e end ]; do sleep 0.1; done`
		child    = `sh -c 'trap "echo child told; exit" TERM; echo held; while :; do sleep 0.1; done'`
	)
	type holder struct {
		needs, script, told string
		keepsLock           bool
	}
	holders := map[string]holder{
		"command": {"sh", `lockersh --lock m/command -- sh -c 'echo held; ` + untilEnd + `'`, "paus", true},
		"script":  {"sh", `lockersh --lock m/script --for $$; ` + child, "child told", false},
		"trap": {"sh", `trap 'echo trapped' USR1; lockersh --lock m/trap --for $$ --on-lost USR1; lockersh -q --lock m/trap --for $$
			` + child + ` || :; ` + untilEnd, "child told\n(?s:.*)trapped", true},
		"left": {"sh", `sh -c 'lockersh --lock m/left --for $$; "$@" &' - ` + child + `; ` + untilEnd, "child told", false},
		// The second call replaces the killed teller, and the third starts none.
		"repeated": {"pgrep", `take() { lockersh -q --lock m/repeated --for $$; }; tellers() { pgrep -f "^lockersh-teller [0-9]* $$[.]"; }
			take; sleep 1; ` + child + ` &
			kill -9 $(tellers); while tellers; do sleep 0.1; done; take; take; echo tellers: $(tellers | wc -l); trap : TERM; wait; wait`, "tellers: 1\n(?s:.*)child told", false},
		"stdio": {"sh", `(` + untilEnd + `) | lockersh --lock m/stdio --stdio | sed -u s/granted/held/`, `"lost".*"failover"`, true},
		"python": {"python3", `python3 -B -u -c 'if True:
			import lockerd, os, time
			lock = lockerd.Lock("m/python")
			with lock:
				print("held"); lock.lost.wait(); print("told")
				while not os.path.exists("end"): time.sleep(0.1)'`, "told", true},
		// The death of its helper is a loss to the program. A second helper renews the hold until the work has ended.
		"node": {"node", `cp "$NODE_CLIENT" .; node --input-type=module -e '
			import { withLock } from "./lockerd.mjs"; import { execSync } from "node:child_process"; import fs from "node:fs";
			await withLock("m/node", async () => {
				execSync("kill -9 $(pgrep -P " + process.pid + " lockersh)");
				console.log("held");
				while (!fs.existsSync("end")) await new Promise((resolve) => setTimeout(resolve, 100));
			});'`, "", true},
		"released": {"sh", `lockersh --lock m/released --for $$; lockersh --lock m/released --release; echo held; ` + untilEnd, "", false},
		"limited":  {"sh", `lockersh --lock m/limited --for $$; lockersh -q --lock m/limited --for $$ --hold 1h; echo held; ` + untilEnd, "", true},
	}
	runs, sh := make(map[string]*shellRun), d.shell()
	sh.attr.Setsid = true // a failed test ends the scripts' children too, and no teller sees the orphans of other tests
	for name, h := range holders {
		_, err := exec.LookPath(h.needs)
		if err != nil {
			t.Logf("%s is missing, so its client is left out", h.needs)
			continue
		}
		runs[name] = sh.start(h.script)
	}
	for _, r := range runs {
		r.shows("held")
	}
	d.expect(76, "", "lockersh --lock clock --hold 11 sleep 100")
	for name, r := range runs {
		if told := holders[name].told; told != "" && matches(r.output(), told) == nil {
			t.Errorf("%s is told while the server answers: %s", name, r.output())
		}
	}

	if table := d.expect(0, "m/script", "lockctl locks"); strings.Contains(table, "vouched") {
		t.Errorf("a holder does not renew its hold:\n%s", table)
	}

	must(t, n.Signal(syscall.SIGSTOP))
	for name, r := range runs {
		r.shows(holders[name].told)
	}
	must(t, n.Signal(syscall.SIGCONT))
	for name := range runs {
		if holders[name].keepsLock {
			d.eventually("is held by", fmt.Sprintf("lockctl why m/%s", name))
		}
	}
	d.expect(0, "", "touch end")
	for _, name := range []string{"command", "released", "limited"} {
		runs[name].expect(0, "")
	}
	for name := range runs {
		d.expect(0, "", fmt.Sprintf("lockersh --lock m/%s --timeout 1m true", name))
	}
}

func TestScriptOfADescriptorIsWarnedInEachOutage(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	rules := filepath.Join(t.TempDir(), "rules.toml")
	must(t, os.WriteFile(rules, []byte("[[rule]]\nprefix = \"/\"\nmove-after = \"10s\"\n"), 0o644))
	f := start(t, farm.Options{Args: []string{"--config", rules}})
	awaitLatestFormat(t, f)
	n := f.Nodes[0]
	r := newUser(t, f).start(n, `exec 9>a; dflock 9; n=0; trap 'n=$((n+1))' TERM; echo held
		await() { until [ $n -ge $1 ]; do sleep 0.1 9>&-; done; echo warning $n; }
		await 1; lockersh --lock clock --hold 4 sleep 100 9>&-; echo back after $n; await 2`)
	r.shows("held")
	for _, step := range []struct {
		signal syscall.Signal
		output string
	}{{syscall.SIGSTOP, "warning 1"}, {syscall.SIGCONT, "back after 1"}, {syscall.SIGSTOP, "warning 2"}, {syscall.SIGCONT, ""}} {
		must(t, n.Signal(step.signal))
		r.shows(step.output)
	}
	awaitKeepers(t, n)
}
