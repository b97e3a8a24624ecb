package systest

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/systest/farm"
)

// workerScript writes a worker, whose argument begins the names of its files. It works until the test lets it go.
const workerScript = `cat >worker <<'END'
: >$1.began; until [ -e $1.go ] || [ ! -e worker ]; do sleep 0.05; done; echo done >$1.result
END
`

// closeInherited makes bash close its descriptors, as Python, Java and sudo do for their children.
const closeInherited = `for n in {3..99}; do eval "exec $n>&-"; done`

func TestServerWithoutTheDescriptorKeepsTheLockOnlyAfterAFailure(t *testing.T) {
	needInterpreters(t, "bash")
	t.Parallel()
	d := newDesk(t)
	d.use(d.start(farm.Options{}).Nodes[0])
	d.expect(0, "", workerScript)
	for i, options := range []string{"", "--lease 1m", "--exec"} {
		for status, want := range []string{"free", "busy"} {
			if options == "--exec" && status == 0 && !kernelTellsExits(t) {
				continue
			}
			name, patience := fmt.Sprintf("server%d-%d", i, status), []string{"60", "1"}[status]
			d.shell().run(strings.ReplaceAll(awaitFunction+`lockersh --lock NAME `+options+` -- bash -c "$1" NAME >/dev/null 2>&1 & job=$!
				await test -e NAME.began
				lockersh --quiet --timeout `+patience+` --lock NAME echo free || echo busy
				test ! -e NAME.result; : >NAME.go; await test -e NAME.result; wait $job || true`, "NAME", name),
				fmt.Sprintf("(%s; exec sh worker $0) & exit %d", closeInherited, status)).expect(0, "^"+want+"\n$")
		}
	}
}

func TestBreakSparesTheProcessesThatKeepNoLock(t *testing.T) {
	needInterpreters(t, "bash", "setsid")
	t.Parallel()
	d := newDesk(t)
	f := d.start(farm.Options{})
	awaitLatestFormat(t, f)
	d.use(f.Nodes[0])
	d.expect(0, "", workerScript)
	for i, options := range []string{"", "--lease 1m", "--exec"} {
		name := fmt.Sprint("job", i)
		d.shell().run(strings.ReplaceAll(awaitFunction+`lockersh --lock NAME `+options+` -- bash -c "$1" NAME >/dev/null 2>&1 &
			await test -e NAME.began -a -e NAME-daemon.began
			isKept() { lockctl why NAME | grep -q 'kept by'; }
			await isKept; sleep 0.2 # a cancel of this age cannot have ended the command
			lockctl break NAME >/dev/null; lockersh --quiet --timeout 60 --lock NAME true
			: >NAME.go; : >NAME-daemon.go; await test -e NAME-daemon.result; ls NAME*.result`, "NAME", name),
			`setsid -f sh worker $0-daemon; sh worker $0 &`).expect(0, "^"+name+"-daemon.result\n$")
	}
}

func TestLeftWorkKeepsTheLockAsUnderFlock(t *testing.T) {
	needInterpreters(t, "bash", "flock", "setsid", "timeout", "xargs")
	t.Parallel()
	scripts := []struct {
		name, text string
		status     int
	}{
		{"background", `sh worker $0 &`, 0},
		{"errexit", `set -e; false & one=$!; sh worker $0 & two=$!; wait $one; wait $two`, 1},
		{"substitution", `echo rows > >(cat; sh worker $0)`, 0},
		{"xargs", `printf "%s\n" "sh worker $0 & exit 255" true | xargs -P2 -d "\n" -n1 sh -c`, 124},
		{"timeout", `timeout --foreground 1h sh -c "sh worker $0 & until grep -q ^State:.S /proc/\$PPID/status; do :; done; kill -ALRM \$PPID; wait"`, 124},
		{"su", `setsid -w sh -c "sh worker $0 & exit 1"`, 1}, // su -c makes such a session
		{"closed-above", `(sh worker $0 & ` + closeInherited + `; wait) &`, 0},
		{"inner", `lockersh --lock $0-inner -- sh -c "sh worker $0 &"; exit 3`, 3},
	}
	d := newDesk(t)
	d.use(d.start(farm.Options{}).Nodes[0])
	d.expect(0, "", workerScript)
	for i, wrapper := range []string{"flock NAME", "lockersh --lock NAME --", "lockersh --exec --lock NAME --", "lockersh --lease 1m --lock NAME --"} {
		for _, s := range scripts {
			name := fmt.Sprint(s.name, i)
			t.Run(name, func(t *testing.T) {
				t.Parallel()
				try, next := "lockersh --quiet -n -E 1 --lock NAME true", "lockersh --quiet --lock NAME cat NAME.result"
				if i == 0 {
					try, next = "flock -n NAME true", "flock NAME cat NAME.result"
				}
				sh := d.shell()
				sh.t = t
				sh.run(strings.ReplaceAll(awaitFunction+wrapper+` bash -c "trap ': >NAME.ended' EXIT; $1" NAME >/dev/null 2>&1 & job=$!
					await test -e NAME.ended -a -e NAME.began; sleep 0.5
					`+try+` || echo busy $?
					: >NAME.go; `+next+`; wait $job || status=$?; echo ${status-0}`, "NAME", name), s.text).
					expect(0, fmt.Sprintf("^busy 1\ndone\n%d\n$", s.status))
			})
		}
	}
}

func TestLeftWorkIsNamedAndReachesTheAlarm(t *testing.T) {
	t.Parallel()
	d := newDesk(t)
	f := d.start(farm.Options{})
	awaitLatestFormat(t, f)
	d.use(f.Nodes[0])
	d.expect(0, "", workerScript)
	// A caller that reads the output to its end must not wait for the shepherd.
	for lock, status := range map[string]int{"fails": 3, "succeeds": 0} {
		d.expect(0, fmt.Sprintf("^status %d\n$", status), fmt.Sprintf(
			`{ lockersh --lock %[1]s --job %[1]s 'sh worker %[1]s >/dev/null 2>&1 & exit %d' && echo status 0 || echo status $?; } 2>&1 | cat`, lock, status))
		d.awaitOutput(`kept by.* sh \(\d+\)`, "lockctl why "+lock)
	}
	d.expect(0, `lockersh: the command has ended, but the lock verbose lasts until the end of sh \(\d+\)[^\n]* setsid, or give --no-wait-all\n`,
		"lockersh --verbose --lock verbose 'sh worker verbose >/dev/null 2>&1 &' 2>&1; touch verbose.go")
	const reason = ` is held by .* has ended, but the lock is kept by sh \(\d+\)`
	d.expect(0, "^lockersh: not run: succeeds"+reason, "! lockersh -n --lock succeeds true 2>&1")
	d.shell().run(awaitFunction+`lockersh --lock late 'sh worker late >/dev/null 2>&1 &'; lockersh --lock late true 2>mail & waiter=$!
		await test -s mail; : >late.go; wait $waiter; cat mail`).expect(0, "^lockersh: waiting: late"+reason)
	d.expect(0, "^$", "lockersh --exec --lock exec 'sh worker exec >/dev/null 2>&1 &'")
	d.expect(0, "^$", `lockersh --lock free --no-wait-all 'sh worker free >/dev/null 2>&1 &'
		lockersh --lock free 'setsid sh worker free >/dev/null 2>&1 &' 2>/dev/null; lockersh --quiet --lock free true`)
	for _, lock := range []string{"fails", "succeeds", "exec"} {
		d.shell().until(monitorPace, "lockctl jobs --check --lock "+lock, "(?s)NOT OK.*IN DOUBT.*has ended")
	}
	d.expect(0, "", "touch fails.go succeeds.go exec.go free.go")
	d.awaitOutput("Nothing is held", "lockctl locks")
	d.expect(0, "^OK", "lockctl jobs --check --job succeeds")
	d.expect(1, "(?s)^NOT OK.*FAILED", "lockctl jobs --check --job fails")
}

func TestQueuedSuccessorDoesNotKeepTheLockThatItWaitsFor(t *testing.T) {
	t.Parallel()
	d := newDesk(t)
	d.use(d.start(farm.Options{}).Nodes[0])
	for _, options := range []string{"", "--exec", "--lease 1m"} {
		d.expect(0, "^successor\n$", "lockersh --lock x "+options+" 'lockersh --lock x echo successor &' 2>/dev/null | cat")
	}
}

func TestDaemonsOfRealProgramsKeepNoLock(t *testing.T) {
	needInterpreters(t, "flock", "git", "gpg-agent", "ssh-agent", "tmux")
	usr := filepath.Join(cmp.Or(os.Getenv(postgresEnv), "/"), "usr")
	found := must1(filepath.Glob(usr + "/lib/postgresql/*/bin/pg_ctl"))(t)
	if len(found) == 0 {
		testenv.Missing(t, "PostgreSQL")
	}
	f := newSSHFarm(t)
	if f == nil {
		return
	}
	f.asRoot(f.host, `mkdir /run/usr; mount -n --bind "$1" /run/usr; install -d -m 700 -o nobody /run/me`, usr)
	sh := nobodyShell(t, f.host)
	sh.dir = "/"
	sh.env = append(sh.env, hostConfig, "HOME=/run/me", "SHELL=/bin/sh", "PATH=/run/bin:/run/usr"+strings.TrimPrefix(filepath.Dir(found[0]), usr)+":/usr/bin:/bin")
	// bin/git keeps git gc at work after it has detached.
	const repository = `git init -q .; git config gc.autoPackLimit 1; git config user.name a; git config user.email a@b
		for i in 1 2; do git commit -qm $i --allow-empty; git repack -q; done
		mkdir bin; printf '%s\n' '#!/bin/sh' '[ $1 != repack ] || { : >packs; until [ -e stop ]; do sleep 0.05; done; }' 'exec /usr/bin/git "$@"' >bin/git; chmod +x bin/git`
	for _, c := range []struct{ name, prepare, start, lives, stop string }{
		{"ssh-agent", "", "ssh-agent -s -a $PWD/socket >env", `. ./env; kill -0 $SSH_AGENT_PID`, "ssh-agent -k"},
		{"gpg-agent", "", "gpg-agent --homedir $PWD --daemon", "gpg-agent --homedir $PWD", "gpgconf --homedir $PWD --kill gpg-agent"},
		{"ssh", "", "ssh -S socket -o ControlMaster=auto -o ControlPersist=yes web1 true", "ssh -S socket -O check web1", "ssh -S socket -O exit web1"},
		{"git", repository, "git --exec-path=$PWD/bin gc --auto", "await test -e packs", ": >stop"},
		{"tmux", "", "tmux -S socket new -d", "tmux -S socket has", "tmux -S socket kill-server"},
		{"postgres", "initdb -N -A trust --no-locale db", `pg_ctl start -D db -l log -o "-F -h '' -k $PWD"`, "pg_ctl status -D db", "pg_ctl stop -D db -m immediate"},
	} {
		// flock shows whether the daemon inherits descriptors. lockersh lets it go in either case.
		for _, wrapper := range []string{"flock lock", "lockersh --lock x --", "lockersh --exec --lock x --"} {
			sh.run(awaitFunction+`cd $(mktemp -d /run/me/XXX); umask 77
				{ `+cmp.Or(c.prepare, ":")+`; } >/dev/null
				`+wrapper+` sh -c "$1" </dev/null >said 2>&1 || { cat said; exit 1; }
				lockersh --quiet --timeout 60 --lock x echo free
				{ `+c.lives+`; } >/dev/null 2>&1; echo lives
				flock -n lock true || echo kept under flock
				{ `+c.stop+`; } >/dev/null 2>&1`, c.start).expect(0, "^free\nlives\n(kept under flock\n)?$")
		}
	}
}
