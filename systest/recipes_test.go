package systest

import (
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/testenv"
	"github.com/lockerd/lockerd/internal/testjob"
	"github.com/lockerd/lockerd/internal/testwait"
)

const recipesPage = "../docs/guides/recipes.md"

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
	alert := commandsBelow(t, recipesPage, "A cron job with an alert")
	missed := commandsBelow(t, recipesPage, "Make up a missed run")
	after := commandsBelow(t, recipesPage, "Run B only after today's A")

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
			"alert", "job() {\n" + cronCommand(alert[0]) + "}\ncheck() {\n" + cronCommand(alert[1]) + `}
			check; >fail; job; job; check | head -1; rm fail
			lockersh --lock nightly --log nightly.log -- ./nightly; until check >/dev/null 2>&1; do sleep 0.1; done; check; cat runs`,
			`^NOT OK: no such job has run.\nlockctl: alert, .* on \S+: exit 1; .*\nlast line\n(lockctl: .*\n)*NOT OK: 1 of 1 .*\n(lockctl: .*\n)*(./nightly\n){2}$`,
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
	recipe := commandsBelow(t, recipesPage, "Ansible")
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
