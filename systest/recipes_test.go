package systest

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testjob"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/systest/farm"
)

const cronPage = "../docs/guides/once.md"

func recipePages(t *testing.T) []string {
	t.Helper()
	return must1(filepath.Glob("../docs/guides/recipes*.md"))(t)
}

// recipeBlocks returns the commands of the recipe with this heading, on whichever page it is.
func recipeBlocks(t *testing.T, heading string) []string {
	t.Helper()
	for _, page := range recipePages(t) {
		if strings.Contains(string(must1(os.ReadFile(page))(t)), "\n## "+heading+"\n") {
			return commandsBelow(t, page, heading)
		}
	}
	t.Fatalf("no page has the recipe %q", heading)
	return nil
}

// prints runs a script as an ordinary user, and compares its output.
func (f *jobFarm) prints(t *testing.T, lock, script, want string) {
	t.Helper()
	j := f.startFirst(testjob.Spec{Lock: lock, Holder: script})
	testwait.Within(t, 3*time.Minute, lock, isTrue(func() bool { return j.Exit() != nil }))
	must(t, matches(j.Output(), want))
}

// cronCommand returns the command of a crontab's last line, as cron hands it to the shell.
func cronCommand(crontab string) string {
	_, command, _ := strings.Cut(crontab, "* * *  ")
	return strings.ReplaceAll(command, `\%`, "%")
}

func TestRecipesForCron(t *testing.T) {
	f := newSSHFarm(t, "alert", "missed", "after")
	if f == nil {
		return
	}
	f.install(lockctl)
	job := commandsBelow(t, cronPage, "Schedule the job")
	check := commandsBelow(t, cronPage, "Add a check")
	missed := recipeBlocks(t, "Make up a missed run")
	after := recipeBlocks(t, "Run B only after today's A")

	// The programs note their runs. In the zone TZ, it is 9:00. After the function midnight, date says
	// that the day is 5 s old, so all earlier runs are from yesterday.
	const common = `
printf '#!/bin/sh\necho $0 >>runs; echo last line; test ! -e fail\n' >nightly; chmod +x nightly; cp nightly report
export TZ=UTC$(($(date -u +%-H) - 9)) PATH=$PWD:$PATH
midnight() { sleep 6; printf '#!/bin/sh\necho 5s\n' >date; chmod +x date; hash -r; }
morning() { rm date; hash -r; }
`
	for _, c := range []struct{ lock, script, want string }{
		{
			"alert", "job() {\n" + cronCommand(job[0]) + "}\ncheck() {\n" + cronCommand(check[0]) + `}
			check; >fail; job; job; check | head -1; rm fail
			lockersh --lock nightly --log nightly.log -- ./nightly; until check >/dev/null 2>&1; do sleep 0.1; done; check; cat runs`,
			`^NOT OK: no such job has a result.*\nlockctl: alert, .* on \S+: exit 1; .*\nlast line\nlockersh: skipped: .*status 1\nlockctl: alert, .*\nlast line\n(lockctl: .*\n)*NOT OK: 1 of 1 .*\n(lockctl: .*\n)*(./nightly\n){2}$`,
		},
		{
			"missed", "job() {\n" + cronCommand(missed[0]) + `}
			job; job; echo next day >>runs; midnight; job; morning; job; cat runs`,
			`^./nightly\nnext day\n./nightly\n$`,
		},
		{
			"after", "cat >b <<'END'\n" + strings.ReplaceAll(after[0], "    ", "") + `END
			a() { lockersh --lock nightly --job nightly --log nightly.log -- ./nightly; }
			sh b; >fail; a; rm fail; sh b; a; until grep -q report runs; do sh b; done; sh b
			echo next day >>runs; midnight; sh b; cat runs`,
			`^./nightly\n./nightly\n./report\nnext day\n$`,
		},
	} {
		script := strings.NewReplacer("/usr/local/bin/", "./", "--lock nightly", "--lock "+c.lock, "--job nightly", "--job "+c.lock, "logs nightly", "logs "+c.lock).Replace(c.script)
		f.prints(t, c.lock, common+script, c.want)
	}
}

// The first playbook is cancelled. Its upgrade takes a second to end, and the second playbook must wait for that.
// ssh makes its descriptors non-blocking, which Ansible refuses, so the two share none.
func TestRecipeForAnsible(t *testing.T) {
	testenv.NeedProgram(t, "ansible-playbook")
	f := newSSHFarm(t, "True", "False")
	if f == nil {
		return
	}
	f.asRoot(f.servers[0].Machine, `cat >/run/home/upgrade <<'END'; chmod 755 /run/home/upgrade
#!/bin/sh
exec 2>/dev/null # the pipe to Ansible breaks
echo begins >>runs
[ ! -e ended ] || exit 0
trap 'trap "" HUP TERM; sleep 1; echo ends >>runs; >ended; exit 143' HUP TERM
sleep 200 & wait
END
		mount -n -t tmpfs -o mode=755 bin /usr/local/bin && install "$1" /usr/local/bin`, lockersh)
	recipe := recipeBlocks(t, "Ansible")
	for _, pipelining := range []string{"True", "False"} {
		f.prints(t, pipelining, `cat >deploy.yml <<'END'
`+recipe[1]+`END
printf '[web]\nweb1 ansible_python_interpreter=/usr/bin/python3\n' >hosts
export HOME=$PWD LC_ALL=C.UTF-8 ANSIBLE_GATHERING=explicit ANSIBLE_REMOTE_TMP=/run/home/tmp ANSIBLE_PIPELINING=`+pipelining+`
{ exec `+recipe[0]+`} &
until ssh web1 test -s runs </dev/null >/dev/null 2>&1; do kill -0 $! || exit; sleep 0.5; done
kill $!
`+recipe[0]+`echo status $?; ssh web1 'cat runs; rm runs ended'`, `\nstatus 0\nbegins\nends\nbegins\n$`)
	}
}

// saveRecipes writes the blocks of a section to scripts with these names.
func (d *desk) saveRecipes(heading string, names ...string) {
	d.t.Helper()
	blocks := recipeBlocks(d.t, heading)
	for i, name := range names {
		must(d.t, os.WriteFile(d.path(name), []byte(blocks[i]), 0o600))
	}
}

func TestRecipesForDevicesAndQueues(t *testing.T) {
	d := newResultsDesk(t)
	d.expect(0, "", `printf '#!/bin/sh\necho "$*"; [ "$1" != bad ]\n' | tee test flash >convert; chmod +x test flash convert`)

	d.saveRecipes("A wrapper that sets the GPU", "with-gpu")
	d.expect(0, "GPU_HOST: set it", `unset GPU_HOST; ! sh with-gpu true`)
	d.env = append(d.env, "GPU_HOST=outside") // as in a container, whose own name differs
	d.expect(0, `^<a  b><><\$x;'><--try>$`, `sh with-gpu printf '<%s>' 'a  b' '' "\$x;'" --try`)
	d.expect(0, "^1\n$", `lockersh --lock gpu/outside --slots 8 --for $$; sh with-gpu printenv CUDA_VISIBLE_DEVICES`)

	d.saveRecipes("Devices with labels", "devices", "labels")
	d.expect(0, "^board3\n$", `sed -i 's/^ *//' devices; sh labels`)
	d.expect(0, "^board4\n$", `lockersh --lock board3 -- sh labels`)
	d.expect(0, "no device has these labels", `! sed s/wifi/sonar/ labels | sh`)

	d.saveRecipes("Boards in turn", "next", "each")
	d.expect(0, "^board2\nboard3\nboard1\n$", `for n in 1 2 3; do ID=$n sh next; done`)
	d.expect(0, "^board1\n$", `ID=1 lockersh --lock board2 -- sh next`)
	d.expect(0, "^board1\nboard2\nboard3\n$", `sh each`)

	d.saveRecipes("Any board with any analyser", "pools", "nested")
	d.expect(0, "^1 0\n$", `lockersh --slots boards=4 -- sh pools`)
	d.expect(0, "^board1 analyser2\n$", `lockersh --lock analyser1 -- sh nested`)

	d.saveRecipes("CI: a lab device for several steps", "steps")
	d.expect(0, "board1\nboard1\n600\n$", `umask 022; sh -e steps; stat -c %a ticket`)

	d.saveRecipes("A long queue of jobs", "queue")
	d.expect(123, `^(.+\n){16}$`, `{ echo bad; echo "it's one"; seq 14; } >parts; sh queue`)
	d.expect(0, "part-bad", "lockctl jobs --lock convert")
}

func TestRecipeGivesEachCommandOneOfTheSchedulersGPUs(t *testing.T) {
	d := newResultsDesk(t)
	d.saveRecipes("GPUs that a scheduler has assigned", "recipe")
	// With $NEXT, train runs the recipe again while it holds its own GPU.
	d.expect(0, "", `printf '#!/bin/sh\necho $CUDA_VISIBLE_DEVICES; [ -z "$NEXT" ] || CUDA_VISIBLE_DEVICES=$NEXT NEXT= sh recipe\n' >train; chmod +x train`)
	for _, list := range []string{"2,5", "GPU-8a1f-c3,GPU-e07b-9d", "MIG-GPU-ab/1/0,MIG-GPU-ab/2/0"} {
		first, second, _ := strings.Cut(list, ",")
		d.expect(0, "^"+first+"\n"+second+"\n$", fmt.Sprintf("CUDA_VISIBLE_DEVICES=%s NEXT=%[1]s sh recipe", list))
		d.expect(0, "^"+second+"\n$", "CUDA_VISIBLE_DEVICES="+second+" sh recipe")
	}
}

// Another job ends under the same lock just before lockctl logs runs.
func TestRecipesMailTheOutputOfTheirOwnJob(t *testing.T) {
	d := newResultsDesk(t)
	lines := regexp.MustCompile(`lockctl logs (\w+)[-\w ]*`)
	var calls [][]string
	for _, page := range append(recipePages(t), cronPage) {
		calls = append(calls, lines.FindAllStringSubmatch(string(must1(os.ReadFile(page))(t)), -1)...)
	}
	if len(calls) == 0 {
		t.Fatal("no recipe calls lockctl logs")
	}
	for _, m := range calls {
		d.expect(0, "\nmine\n$", fmt.Sprintf(`lockersh --lock %s --job %[1]s --log log 'echo mine; false' ||
			lockersh --lock %[1]s --job other --log log echo other; %s`, m[1], strings.TrimSuffix(m[0], " 2")))
	}
}

func TestRepairByHandAndRetryBothReplaceAFailedResult(t *testing.T) {
	d := newResultsDesk(t)
	const job, once = "lockersh --lock bill --job bill ", "--once 11h "
	d.expect(3, "^$", job+once+"'exit 3'")
	d.expect(3, "has failed with status 3\n$", job+once+"echo again")
	d.expect(4, "^rerun\n$", job+once+"--once-retry 'echo rerun; exit 4'")
	d.expect(4, "has failed with status 4\n$", job+once+"echo again")
	d.expect(0, "^repaired\n$", job+"echo repaired")
	d.expect(0, "^$", job+once+"echo again")
	d.expect(0, "^$", job+once+"--once-retry echo again; lockctl jobs --check --quiet")
}

func TestRecipeRetriesErrorsButNotCancellations(t *testing.T) {
	d := newResultsDesk(t)
	d.saveRecipes("Retry a failed job", "retry")
	d.expect(0, "", `sed -i 's/0 60 300/0 0 0/' retry; printf '#!/bin/sh\necho run; exit $STATUS\n' >import; chmod +x import`)
	for status, runs := range map[int]int{0: 1, 1: 3, 76: 1, 81: 1, 100: 3, 127: 1, 128: 3, 143: 1, 255: 3} {
		d.expect(status, fmt.Sprintf("^(run\n){%d}$", runs), fmt.Sprintf("STATUS=%d sh retry 2>/dev/null", status))
	}
}

func TestRecipeAlertsOnlyAfterThreeFailures(t *testing.T) {
	testenv.NeedProgram(t, "jq")
	d := newResultsDesk(t)
	d.saveRecipes("Alert only after three failures in a row", "check")
	const run = "lockersh --lock import --job import -- %s || :; sh check"
	d.expect(1, "^import has no runs\n$", "sh check")
	for _, command := range []string{"false", "true", "false", "false"} {
		d.expect(0, "^$", fmt.Sprintf(run, command))
	}
	d.expect(1, `^import has failed three times in a row, last at 2\S+Z\n$`, fmt.Sprintf(run, "false"))
	d.expect(0, "^$", fmt.Sprintf(run, "true"))
	d.expect(1, "^import has finished no run since", "sed s/3600/-3600/ check | sh")
}

func TestRecipeEndsAJobAtTheLimitOfItsReservation(t *testing.T) {
	d := newResultsDesk(t)
	d.saveRecipes("A job whose time limit can be extended", "job", "extend")
	d.expect(0, "", `printf '#!/bin/sh\n>started; until [ -e end ]; do sleep 0.05; done\n' >train; chmod +x train`)
	const start = awaitFunction + "rm -f started end; sh job & await test -e started; "
	d.expect(0, "", start+`sh extend; >end; wait $!; lockersh --lock "gpu/$(hostname)" --timeout 1m true`)
	d.expect(76, "limit; ending the command", start+"sed s/6h/1s/ extend | sh; wait $!")
}

// GPU 7 fails its test, and the test of GPU 2 hangs and ignores SIGTERM.
func TestRecipeStopsOnlyTheSlotsOfBadDevices(t *testing.T) {
	d := newResultsDesk(t)
	d.saveRecipes("Take a device out when its health test fails", "check")
	const take = `lockersh --lock "gpu/$(hostname)" --slots 8 --try --take %d printenv LOCKER_SLOTS`
	d.expect(1, "cannot run the health test", `sed -i 's|10s 1m /usr/local/bin|0.1 $((slot == 2 ? 1 : 60)) .|' check; sh check`)
	d.expect(1, "cannot run the health test", `printf '#!/bin/sh\ntrap "" TERM; case $1 in 7) exit 1 ;; 2) sleep 600 ;; esac\n' >health-test; sh check`)
	d.expect(0, "^0,1,2,3,4,5,6,7\n$", fmt.Sprintf(take, 8))
	d.expect(1, "", "chmod +x health-test; sh check")
	d.expect(0, "^0,1,3,4,5,6\n$", fmt.Sprintf(take, 6))
	d.expect(75, "", fmt.Sprintf(take, 7))
}

func TestRecipeStopsAScheduleAfterAFailure(t *testing.T) {
	d := newResultsDesk(t)
	d.saveRecipes("Stop a schedule after a failure", "cron", "resume")
	d.expect(0, "", `sed -i 's|/usr/local/bin|.|; s/10m/0.1/' cron; printf '#!/bin/sh\necho run; ./work\n' >billing; chmod +x billing`)
	const nextDay = "sleep 0.2; sh cron"
	d.expect(0, "^run\n$", "sh cron")
	for _, resume := range []string{"sh resume", "lockersh --lock billing --job billing -- ./billing"} {
		d.expect(1, "^run\n$", ">fail; "+nextDay)
		d.expect(1, "billing is not started. NOT OK: 1 of 1", "rm fail; "+nextDay)
		d.expect(0, "", resume)
		d.expect(0, "^run\n$", nextDay)
	}
	d.expect(75, "busy", "lockersh --lock billing --for $$; "+nextDay)
	d.expect(1, "billing is not started", "lockctl() { return 69; }; . ./cron")
}

func TestRecipeOpensTheGateOnlyForAllHosts(t *testing.T) {
	d := newResultsDesk(t)
	d.saveRecipes("Wait until N hosts have arrived", "close", "host", "open")
	// A job ends only when all three run.
	d.expect(0, "", `printf '#!/bin/sh\necho >>runs; until [ $(wc -l <runs) = 3 ]; do sleep 0.05; done\n' >load-test; chmod +x load-test`)
	const twoHosts = awaitFunction + `set +e; host() { sh host 2>/dev/null; echo host $?; }
		sh close >/dev/null 2>&1; host & host & await lockctl expect gate --running 0 --standbys 2 >/dev/null; `
	d.expect(1, "^NOT OK: gate has 2 of 3.*\n(host 81\n){2}$", twoHosts+`sed s/600/0/ open | sh >/dev/null; status=$?; wait; exit $status`)
	d.expect(75, "", "sed s/1h/0.2/ host | sh") // the late host
	for range 2 {
		d.expect(0, "^(host 0\n){3}$", twoHosts+`test ! -e runs || exit; host & sh open; wait; rm runs`)
	}
}

func TestScriptOfTheGuideHoldsItsLockOnlyForOneStep(t *testing.T) {
	d := newResultsDesk(t)
	script := commandsBelow(t, "../docs/guides/scripts.md", "Lock a name for a running script")[0]
	d.env = append(d.env, "SCRIPT="+script)
	d.expect(0, "^free\nbusy\nfree\n$", `printf '#!/bin/sh\nlockersh --lock gpu --try --quiet echo free || echo busy\n' | tee prepare train >report
		chmod +x prepare train report; sh -c "$SCRIPT"`)
}

// Three calls of the guide's line ask three nodes at once. After the undo, no check expects the job.
func TestCronGuideRunsItsJobOnceAndCanBeUndone(t *testing.T) {
	t.Parallel()
	d, f := newDesk(t), start(t, farm.Options{Servers: 3})
	d.use(f.Nodes[0])
	awaitLatestFormat(t, f)
	d.env = append(d.env, "JOB="+strings.Replace(cronCommand(commandsBelow(t, cronPage, "Schedule the job")[0]), "/usr/local/bin/", "./", 1))
	night := `printf '#!/bin/sh\necho run\n' >nightly; chmod +x nightly; `
	for _, n := range f.Nodes {
		night += "IPCLOCKER_HOST=" + n.Client() + ` sh -c "$JOB" & `
	}
	d.expect(0, "^run\n$", night+"wait; cat nightly.log")
	d.eventually("^$", cronCommand(commandsBelow(t, cronPage, "Add a check")[0]))

	const late = "lockctl jobs --named --check --within 0.001 || :"
	d.expect(0, "nightly +LATE", "lockersh --lock other --job other true; "+late)
	d.expect(0, "Dismissed: nightly", commandsBelow(t, cronPage, "Undo the change")[0])
	d.expect(0, "^NOT OK: 1 of 1 .*\n.*\nother +LATE", late)
}

// The test's shell stands for the runner.
func TestHooksOfARunnerHoldTheLockBetweenThem(t *testing.T) {
	d := newResultsDesk(t)
	hooks := commandsBelow(t, "../docs/guides/scripts.md", "Hooks of a CI runner")
	d.env = append(d.env, "BEFORE="+hooks[0], "AFTER="+hooks[1])
	d.expect(0, "^busy\nfree\n$", `try() { lockersh --lock rig --try --quiet echo free || echo busy; }
		sh -c "$BEFORE"; try; sh -c "$AFTER"; try`)
}

// Pipeline 2 pushes before pipeline 3, but asks after it. Pipeline 1 comes when all is over.
func TestRecipeDeploysTheLatestCommitInAnyOrder(t *testing.T) {
	testenv.NeedProgram(t, "git")
	d := newResultsDesk(t)
	d.saveRecipes("CI: deploy only the latest commit", "recipe")
	d.expect(0, "\nlive: 3\n$", awaitFunction+`export GIT_CONFIG_GLOBAL=/dev/null
		git init -q origin; cd origin
		for n in 1 2 3; do
			echo "echo $n >>../live" >deploy; chmod +x deploy; git add deploy
			git -c user.name=ann -c user.email=ann@example.com commit -qm $n; git clone -q . ../$n
		done; cd ..
		pipeline() (cd $1; COMMIT=$(git rev-parse HEAD) sh -c "$(sed -n "$2" ../recipe)")
		queued() { lockersh --locklist --json | tr -d ' \n' | grep -qF '"waiters":[{'; }
		lockersh --lock deploy-production --for $$
		pipeline 2 1p
		pipeline 3 p & third=$!
		await queued
		pipeline 2 '2,$p' &
		wait $third; lockersh --lock deploy-production --release; wait $!
		pipeline 1 p || echo live: $(cat live)`)
}

func TestRecipeForAMigrationLeavesNoStatementBehind(t *testing.T) {
	testenv.NeedRoot(t, "the database runs in a user namespace")
	found := must1(filepath.Glob(filepath.Join(cmp.Or(os.Getenv(postgresEnv), "/"), "usr/lib/postgresql/*/bin/initdb")))(t)
	if len(found) == 0 {
		testenv.Missing(t, "PostgreSQL")
	}
	d := newResultsDesk(t)
	d.saveRecipes("A database migration", "recipe")
	// The full path of the socket could be too long.
	d.env = append(d.env, "POSTGRES="+filepath.Dir(found[0]), "PGHOST=/proc/self/cwd/db", "PGUSER=ann", "PGDATABASE=postgres")
	d.expect(0, `(?s)canceling statement.*\nstatus 76\n.*status 137\n.*\nrows 1\n$`, awaitFunction+`PATH=$POSTGRES:$PATH
		user='unshare --map-user=65534 setpriv --pdeathsig QUIT' # PostgreSQL refuses to run as root
		$user initdb -N -A trust -U ann --no-locale db >log
		$user postgres -F -D db -h '' -k . 2>>log &
		trap "kill -QUIT $!; wait $!" EXIT
		await pg_isready -q; psql -qc 'create table done (step int)'
		sleepers() { [ "$(psql -Atc "select count(*) from pg_stat_activity where wait_event = 'PgSleep'")" = $1 ]; }
		printf '%s\n' '\! echo $PPID >pid' 'insert into done values (1);' 'select pg_sleep(600);' >migrate.sql
		for end in 'lockctl break schema >/dev/null' 'kill -9 $(cat pid)'; do
			sh recipe & await sleepers 1
			eval "$end"; wait $! || echo status $?
			await sleepers 0
		done
		sed -i '$d' migrate.sql; sh recipe; echo rows $(psql -Atc 'select count(*) from done')`)
}
