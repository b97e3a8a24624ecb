package systest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/systest/farm"
)

// newResultsDesk has the program work, which fails while the file $FAIL exists.
func newResultsDesk(t *testing.T) *desk {
	t.Parallel()
	d, f := newDesk(t), start(t, farm.Options{})
	d.use(f.Nodes[0])
	awaitLatestFormat(t, f)
	d.env = append(d.env, "FAIL="+d.path("fail"))
	d.expect(0, "", `mkdir other; printf '#!/bin/sh\ntest ! -e $FAIL\n' >work; chmod +x work; cp work other`)
	return d
}

func TestOnlyARepetitionOrTheNameClosesAFailure(t *testing.T) {
	d := newResultsDesk(t)
	d.expect(1, "", ">fail; lockersh --lock a -- nice -n 1 ./work")
	d.expect(1, "a later run has succeeded.*--job.*dismiss", "rm fail; lockersh --lock a -- nice -n 1 true; cd other; lockersh --lock a -- nice -n 1 ./work; lockctl jobs --check")
	d.expect(0, "^OK", "ln -s . link; cd link; lockersh --lock a -- nice -n 1 ./work; lockctl jobs --check")

	d.expect(1, `(?s)\(job part 5\) has failed.*2 more failures.*dismiss --job 'part 5' b`,
		`for n in 1 2 3 4 5; do n=$n lockersh --lock b --job "part $n" --log log 'echo in $n; false' || :; done; lockctl jobs --check`)
	d.expect(0, "\nin 2\n$", "lockctl logs b --job 'part 2'")
	d.expect(0, "job part 2", "lockctl runs b")
	d.expect(0, "^OK", "cd other; lockersh --lock b --job ' part 1 ' true; lockctl jobs --check --within 1h --job 'part 1'")
	d.expect(0, "\nOK", "lockctl dismiss b --job 'part 2'; lockctl jobs --check --job 'part 2'")
	d.expect(24, "^$", "lockersh --lock b --job 'part 3' --success-status '23, 24' 'exit 24'")
	d.expect(0, "ok .*exit 24, a success", "lockctl jobs --job 'part 3'")
	d.expect(0, "^OK", `mkfifo events; { read -r _; echo 24; } <events | lockersh --lock b --job 'part 4' --success-status 24 --stdio >events; lockctl jobs --check --job 'part 4'`)
	d.expect(0, `"open_failures": 1,`, "lockctl jobs b --json")
	d.expect(1, "no such job", "lockctl dismiss b --job typo")
	d.expect(64, "empty", "lockctl dismiss b --job ''")

	d.expect(1, "work has failed.*another job", ">fail; lockersh --lock c --newest ./work || lockersh --lock c --newest true; lockctl jobs c --check --named")
	d.expect(0, "^OK", "rm fail; cd other; lockersh --lock c --newest ./work again; lockctl jobs --check --job c --within 1h")
	d.expect(0, "^$", "for n in 1 2; do lockersh --lock d --once 1h --once-retry --success-status 3 'exit 3' || test $n = 1; done")

	testenv.NeedProgram(t, "python3")
	d.env = append(d.env, "PYTHONPATH="+must1(filepath.Abs("../client/python"))(t))
	const python = "python3 -B -c 'import lockerd\nwith lockerd.Lock(\"b\", job=%s): exit(%d)' || :; "
	d.expect(0, "^OK", fmt.Sprintf(python, `"part 5"`, 0)+"lockctl jobs b --check")
	d.expect(0, "^OK", fmt.Sprintf(python, "None", 3)+"lockctl jobs b --check") // the program knows of its error
	d.expect(1, "part 6", fmt.Sprintf(python+python, `"part 6"`, 3, "None", 0)+"lockctl jobs b --check")
	d.expect(0, "^OK", fmt.Sprintf(python, `"part 6"`, 0)+"lockctl jobs b --check")
	d.expect(0, "^OK", "lockctl jobs --check --named")
}

func TestOtherNameInPlaceOfALockIsPointedOut(t *testing.T) {
	d := newResultsDesk(t)
	d.expect(1, "", "lockersh --lock db/main --job backup false")
	for _, c := range []struct {
		call   string
		status int
		advice string
	}{
		{"logs backup", 1, "logs --job backup db/main"},
		{"logs backup --failed", 1, "logs --failed --job backup db/main"},
		{"runs backup", 0, "runs db/main"},
		{"usage backup", 0, "usage db/main"},
		{"jobs backup --check", 1, "jobs --job backup db/main"},
		{"dismiss backup", 1, "dismiss --job backup db/main"},
		{"dismiss backup --for 1h", 1, "dismiss --for 1h --job backup db/main"},
		{"pause backup --wait", 1, "pause db/main"},
		{"pause db/ --wait", 1, `pause 'db/\*'`},
		{"pause x:db/main --wait", 1, "pause db/main"},
		{`pause "$(lockctl members | awk 'NR == 2 { print $1 }')" --wait`, 1, `drain \S+`},
	} {
		d.expect(c.status, "lockctl "+c.advice+"\n", "lockctl "+c.call)
	}
	d.expect(0, "^No grants are held back", "lockctl pauses")
	d.expect(0, "^Paused: lock backup.*\n.*use lockctl pause db/main\n$", "lockctl pause backup")
	d.expect(0, "^(Paused: .*\n){2}$", "lockctl pause db/main --wait; lockctl pause unused --wait")
}

func TestGoProgramNamesItsJobs(t *testing.T) {
	t.Parallel()
	d, f := newDesk(t), start(t, farm.Options{})
	d.use(f.Nodes[0])
	awaitLatestFormat(t, f)
	c := must1(client.NewClient(client.Config{Hosts: []string{f.Nodes[0].Client()}}))(t)
	defer c.Close()
	do := func(name string, result error) error {
		return c.Do(t.Context(), "db", func(context.Context, *client.Hold) error { return result }, client.JobName(name))
	}
	backup, report := do("backup", os.ErrInvalid), do("report", nil)
	if !errors.Is(backup, os.ErrInvalid) || report != nil {
		t.Fatalf("the jobs have ended with %v and %v", backup, report)
	}
	d.expect(1, `\(job backup\) has failed`, "lockctl jobs --check")
	d.expect(0, "^OK", "lockersh --lock db --job backup true; lockctl jobs --check --within 1h")
	_ = c.Do(t.Context(), "record", func(context.Context, *client.Hold) error { return os.ErrInvalid }) // without a name, it opens no failure
	d.expect(0, "^OK", "lockctl jobs --check")
	for _, name := range []string{"", " ", "a\nLOCK", strings.Repeat("x", 1025)} {
		err := do(name, nil)
		if err == nil || !strings.Contains(err.Error(), "name of the job") {
			t.Errorf("the name %.10q: got %v", name, err)
		}
	}
}

func TestCallThatFailsWithoutAHoldIsRecordedOnce(t *testing.T) {
	d := newResultsDesk(t)
	const waits = ` true & until lockctl locks $L | grep -q waits; do sleep 0.1; done; `
	for lock, c := range map[string]struct{ call, failure string }{
		"program":  {"--try -- not-in-path", "exit 127"},
		"log":      {"--log none/log true", "exit 73"},
		"engine":   {"--docker true", `exit \d+`},
		"refused":  {"--slots 4 --take 5 true", "exit 69"},
		"timeout":  {"--timeout 2 true", "gave up"},
		"signal":   {waits + "kill $!", "exit 143"},
		"killed":   {waits + "kill -9 $!; until ! lockctl jobs --check $L; do sleep 0.1; done", "killed or cut off"},
		"standby":  {"--success-status 143" + waits + "kill $!", ""},
		"skipped":  {"--try true", ""},
		"cancel":   {waits + "lockctl cancel $L", ""},
		"replaced": {"--newest" + waits + "first=$!; lockersh --lock $L --newest --success-status 143 true & wait $first; kill $!", ""},
	} {
		d.expect(0, "", "L="+lock+"; export DOCKER_HOST=unix://$PWD/none; lockersh --lock $L --for $$; set +e; lockersh --lock $L "+c.call+"; wait")
		if c.failure == "" {
			d.expect(0, "^OK", "lockctl jobs --check "+lock)
			continue
		}
		d.expect(1, "has failed at .*"+c.failure+"\n", "lockctl jobs --check "+lock)
		d.expect(0, `"open_failures": 1,`, "lockctl jobs --json "+lock)
	}
	d.expect(1, "unlogged.*exit 73", "lockersh --lock unlogged --log none/log true || lockctl logs unlogged")
}

// Each recipe runs with stand-ins for its programs. A recipe with --job is repaired in another directory, and one with
// --once by hand.
func TestEachRecipeIsRedUntilItsRepair(t *testing.T) {
	d := newResultsDesk(t)
	d.expect(0, "", `for p in nightly report scheduler float vacuum upgrade ansible-playbook deploy bazel gradlew terraform flash test convert sim solve simulate train post psql git import load-test
		do cp work $p; cp work other/$p; done; printf '#!/bin/sh\nshift; exec "$@"\n' >ssh; chmod +x ssh; mkdir -m 700 ckpt
		echo "#!/bin/sh" >git; echo 1 | tee parts >other/parts; echo board3 arm wifi | tee devices >other/devices`)
	notShell := regexp.MustCompile(`(?m)^ *(ExecStart=|.* \* \* \*  |#.*|\[\w+\]$|[A-Z]\w*=\S*( lockerd.service)?$)|--once \S+( \+\S+)?( --once-retry)?`)
	local := strings.NewReplacer("/usr/local/bin/", "./", "sleep $delay", ":", "--take 5", "--slots 40 --take 5", "~/ckpt", "ckpt", `\%`, "%", "$(date +%Hh%Mm)", "9h", `$(date +\%Hh)`, "9h", `"$@"`, `"$@"; ./work`)
	recipes := commandsBelow(t, cronPage, "Schedule the job")[0]
	for _, page := range recipePages(t) {
		recipes += string(must1(os.ReadFile(page))(t))
	}
	callsLockersh := regexp.MustCompile(`lockersh (--|\$names)`)
	tried := 0
	for _, block := range regexp.MustCompile(`(?m)(^    .*\n)+`).FindAllString(recipes, -1) {
		isTranscript, isPlaybook := strings.HasPrefix(block, "    $ "), strings.Contains(block, "tasks:")
		lacksCRIU := strings.Contains(block, "--checkpoint") && (os.Getenv("LOCKERD_CRIU") == "" || os.Geteuid() != 0)
		staysRed := strings.Contains(block, "unless-failed") // its purpose is not to run again; it has a test of its own
		isWrapped := strings.HasPrefix(block, "    tmux ") || strings.HasPrefix(block, "    as-project ")
		isGuest := strings.HasPrefix(block, `    echo "$LOCKER_TICKET" |`) // a line of another recipe's script
		if !callsLockersh.MatchString(block) || isTranscript || isPlaybook || lacksCRIU || staysRed || isWrapped || isGuest {
			continue
		}
		if strings.Contains(block, "--once") && tried > 0 { // each needs a schedule of its own; B asks for the first one
			block = strings.ReplaceAll(block, "lockersh --lock ", fmt.Sprint("lockersh --lock ", tried))
		}
		if strings.Contains(block, "freeze.ticket") { // a hotfix needs the freeze of an earlier block
			block = "rm -f freeze.ticket\n" + regexp.MustCompile(`lockctl reserve .* freeze.ticket\n`).FindString(recipes) + block
		}
		tried++
		run := func(dir string, once bool) string {
			script := notShell.ReplaceAllStringFunc(local.Replace(block), func(s string) string { return either(once && strings.HasPrefix(s, "--once"), s, "") })
			return "cd " + dir + "; cat >recipe <<'END'\n#!/bin/sh\n" + script + "END\nchmod +x recipe; PATH=$PATH:$PWD; PATH=" + d.dir + ":$PATH SLURM_ARRAY_TASK_ID=1 CUDA_VISIBLE_DEVICES=2,5 GPU_HOST=w1 TMPDIR=$PWD LOCKERD_FILE='# the desk names the servers' ./recipe"
		}
		d.expect(1, "FAILED", ">fail; "+run(".", true)+" || :; lockctl jobs --check")
		d.expect(0, "(?m)^OK", "rm fail; "+run(either(strings.Contains(block, "--job"), "other", "."), false)+"; lockctl jobs --check --within 1h")
	}
	if tried < 20 {
		t.Errorf("only %d recipes were found", tried)
	}
}

func TestNeitherAWrapperNorARefusedDismissalHidesAFailure(t *testing.T) {
	d := newResultsDesk(t)
	d.expect(1, "use lockctl dismiss --for 2h --job night db", "lockersh --lock db --job night true; lockctl dismiss night --for 2h 2>&1")
	d.expect(1, "", ">fail; lockersh --lock night --newest timeout 1h ./work")
	d.expect(1, "work has failed", "lockersh --lock night --newest timeout 1h true; lockctl jobs --check")
	d.expect(0, "^OK", "rm fail; lockersh --lock night --newest timeout 2h ./work; lockctl jobs --check")
}
