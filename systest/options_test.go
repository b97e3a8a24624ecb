package systest

import (
	"fmt"
	"syscall"
	"testing"

	"github.com/lockerd/lockerd/systest/farm"
)

// TestLockershOptionsWorkAcrossHosts runs lockersh on the hosts of two servers and an agent.
func TestLockershOptionsWorkAcrossHosts(t *testing.T) {
	t.Parallel()
	if !inside(t, syscall.CLONE_NEWNET) {
		return
	}
	f := start(t, farm.Options{Servers: 2, Agents: 1, Hosts: true})
	a, b, c := f.Nodes[0], f.Nodes[1], f.Nodes[2]
	owner := func(n *farm.Node) string { return n.Hostname() + `\S*_\d+_ann` }
	test := func(name string, run func(u *user)) { t.Run(name, func(t *testing.T) { run(newUser(t, f)) }) }

	test("once", func(u *user) {
		u.start(c, "lockersh --lock once --job once --once 1h 'echo ran; exit 3'").want(3, "ran\n")
		u.start(a, "lockersh --lock once --job once --once 1h echo twice").want(3, "lockersh: skipped: .* has failed with status 3\n")
		u.start(b, "lockersh --lock once --job once --once 1h --verbose echo twice").want(3, "lockersh: skipped: "+owner(c)+" .*\n")
		u.start(b, "lockersh --lock once echo by hand").want(0, "by hand\n")
		u.start(c, "lockctl runs once").want(0, fmt.Sprintf(`HOST .*\n%s\S* +20\S+ \S+ +\S+s +0 +- +\d+ +\S+_ann +-\n%s\S* .* 3 +yes +\d+ .*\n`, b.Hostname(), c.Hostname()))
		u.start(a, "lockersh --lock typo --once 1h -- ./none").want(127, ".*\n")
		u.start(b, "lockersh --lock typo --once 1h echo ran").want(0, "ran\n")
	})
	test("once, if the first host cannot start the command", func(u *user) {
		_, end := u.hold(a, "--lock undone")
		broken := u.start(a, "echo '#!/none' >broken; chmod +x broken; lockersh --lock undone --once 1h -- ./broken")
		u.until(a, "lockctl why undone", "(?s)PLACE.*\n1 ")
		stopped := u.start(b, "exec lockersh --lock undone --job undone --once 1h echo stopped")
		u.until(a, "lockctl why undone", "(?s)PLACE.*\n2 ")
		must(u.t, syscall.Kill(-stopped.Process.Pid, syscall.SIGSTOP))
		runner := u.start(c, "lockersh --lock undone --job undone --once 1h 'echo ran; until [ -e end ]; do sleep 0.1; done'")
		u.until(a, "lockctl why undone", "(?s)PLACE.*\n3 ")
		end()
		broken.want(127, "lockersh: .*\n")
		runner.shows("ran\n")
		must(u.t, syscall.Kill(-stopped.Process.Pid, syscall.SIGCONT))
		u.start(a, "touch end").want(0, "")
		stopped.want(0, "")
		runner.want(0, "ran\n")
	})
	test("once with a retry", func(u *user) {
		first, _ := u.hold(a, "--lock retry --once 1h --once-retry")
		second := u.start(b, "lockersh --lock retry --once 1h --once-retry echo ran")
		u.until(a, "lockctl why retry", "(?s)PLACE.*\n1 ")
		third := u.start(c, "lockersh --lock retry --once 1h --once-retry echo twice")
		u.until(a, "lockctl why retry", "(?s)PLACE.*\n2 ")
		must(u.t, syscall.Kill(-first.Process.Pid, syscall.SIGKILL))
		first.want(128+9, "held\n")
		second.want(0, "ran\n")
		third.want(0, "")
	})
	test("the exit status is recorded by a node on another host", func(u *user) {
		u.start(c, "for i in 1 2 3 4 5; do IPCLOCKER_HOST="+a.Client()+` lockersh --lock remote "exit $i"; done; lockctl runs remote`).
			want(0, `HOST .*\n.*s +5 .*\n.*s +4 .*\n.*s +3 .*\n.*s +2 .*\n.*s +1 .*\n`)
	})
	test("busy", func(u *user) {
		_, end := u.hold(a, "--lock busy")
		defer end()
		u.start(b, "lockersh --lock busy --try --busy-status 0 echo ran").want(0, "lockersh: the lock is busy: held by "+owner(a)+"\n")
		u.start(c, "lockersh --lock busy --timeout 3 --busy-status 9 --quiet echo ran").want(9, "")
		u.start(b, "lockersh --path none --lock busy --timeout 0.1 --busy-status 0 --quiet echo ran").want(75, "lockersh: gave up.*no lock server has answered; .*majority: see lockctl status\n")
	})
	test("lost", func(u *user) {
		for _, option := range []string{"", "--exec", "--lease 60"} {
			// The hook outlasts the job, which ends at once.
			s, _ := u.hold(c, "--lock lost --grace 0 "+option+` --on-lost-run 'while grep -qs "^State:.[^Z]" /proc/$LOCKER_PID/status; do sleep 0.1; done; echo $LOCKER_LOCK $LOCKER_LOST >hook'`)
			u.start(a, "rm -f hook; lockctl break lost").want(0, "Broken.*\n")
			if option == "--exec" {
				s.want(128+9, "held\n")
				u.until(a, "cat hook", "^lost broken\n")
				continue
			}
			s.want(76, "held\nlockersh: lost the lock lost: broken.*\n")
			u.start(a, "cat hook").want(0, "lost broken\n")
		}
		u.start(a, "lockersh --lock lost --on-lost-run 'echo hook' true").want(0, "")
	})
	test("deadlock", func(u *user) {
		// A break also cancels the job's waiting step. A script that then ended by itself could be faster than its signal.
		const awaitSignal = `status=$?; [ $status != 81 ] || exec sleep 600; exit $status`
		job := func(at *farm.Node, outer, inner, option string) *shellRun {
			return u.start(at, fmt.Sprintf(`lockersh --lock %[1]s 'echo held; until [ -e %[1]s ]; do sleep 0.05; done; lockersh --lock %s %s echo done; %s'`, outer, inner, option, awaitSignal))
		}
		jobs := []*shellRun{job(a, "x", "y", "--fail-on-deadlock"), job(b, "y", "z", ""), job(c, "z", "x", "")}
		for _, s := range jobs {
			s.shows("held\n")
		}
		u.until(a, "touch x y; lockctl why y; lockctl why z", "(?s)PLACE.*PLACE")
		u.start(a, "touch z").want(0, "")
		jobs[2].shows(fmt.Sprintf(`lockersh: deadlock: "%s" holds "z" and waits for "x"; "%s" holds "x" and waits for "y"; "%s" holds "y" and waits for "z"; still waiting`, owner(c), owner(a), owner(b)))
		u.until(a, "lockctl locks; lockctl why y", `(?s)waits [^\n]*\(in a deadlock\).*\ndeadlock: .* holds "z"`)
		u.start(a, "lockctl break z").want(0, "Broken.*\n")
		jobs[0].want(0, "held\ndone\n")
		jobs[1].want(0, "held\ndone\n")
		jobs[2].want(76, "(?s).*")

		jobs = []*shellRun{job(a, "p", "q", ""), job(c, "q", "p", "--fail-on-deadlock")}
		jobs[0].shows("held\n")
		jobs[1].shows("held\n")
		u.until(a, "touch p; lockctl why q", "(?s)PLACE.*\n1 ")
		u.start(a, "touch q").want(0, "")
		jobs[1].want(77, "held\nlockersh: deadlock: .*\n")
		jobs[0].want(0, "held\ndone\n")
	})
	test("the same lock inside itself", func(u *user) {
		u.start(c, `lockersh --lock self -- sh -c 'lockersh --lock self echo ran; echo status $?'`).want(0, "lockersh: deadlock: .*--reentrant\nstatus 77\n")
		u.start(c, `lockersh --lock self 'lockersh --lock self0:self --quiet --reentrant "test \$LOCKER_LOCK\$LOCKER_FENCE = self$LOCKER_FENCE"'`).want(0, "")
		u.start(c, `lockersh --lock self --shared -- lockersh --lock self --reentrant echo ran`).want(77, "lockersh: deadlock: .*in one call only\n")
		// A command may queue its next run in the background. This is not a deadlock: the next run
		// gets the lock when the command ends.
		s := u.start(c, `lockersh --lock self 'lockersh --lock self echo successor 2>warning & until [ -s warning ]; do sleep 0.05; done'`)
		s.shows("successor\n")
		s.want(0, "successor\n")
		// --reentrant must ignore a hold in LOCKER_HOLDS that has ended.
		u.start(c, `lockersh --lock self 'echo $LOCKER_HOLDS >holds'`).want(0, "")
		_, end := u.hold(a, "--lock self")
		defer end()
		u.start(c, `LOCKER_HOLDS=$(cat holds) lockersh --lock self --reentrant --try echo twice`).want(75, ".*busy.*\n")
	})
	test("colons", func(u *user) {
		_, end := u.hold(a, "--name build:4.17")
		defer end()
		u.start(b, "lockersh --name build:4.17 --try --quiet echo twice").want(75, "")
		u.start(c, "lockersh --lock build:4.17 'echo $LOCKER_LOCK'").want(0, "lockersh: --lock build:4.17 takes any one of the locks .*\nbuild\n")
		u.start(c, "lockersh --name build:4.17 --lock spare --take 1 'echo $LOCKER_LOCK'").want(0, "spare\n")
	})
	test("priorities and why", func(u *user) {
		u.start(b, "lockersh --lock gpu true").want(0, "")
		_, end := u.hold(c, "--lock gpu")
		var waiters []*shellRun
		for i, priority := range []int{-30, 0, 30} {
			s := u.start(f.Nodes[i], fmt.Sprintf("lockersh --lock gpu --verbose --priority %[1]d 'echo %[1]d >>order'", priority))
			s.shows(fmt.Sprintf("your place is 1 of %d", i+1))
			waiters = append(waiters, s)
		}
		waiters[0].shows("lockersh: gpu is held by " + owner(c) + " since .*\nlockersh:   its command is \\w+\nlockersh: a run usually takes .*\n")
		u.until(c, "lockctl why gpu", `(?s)its command is cat\n.*\n1 +`+owner(c)+` +exclusive +30 .*\n2 .* 0 .*\n3 .* -30 `)
		end()
		for _, s := range waiters {
			s.want(0, "(?s).*")
		}
		u.start(a, "cat order").want(0, "30\n0\n-30\n")
	})
	test("local", func(u *user) {
		held := u.shell(a).script("unset IPCLOCKER_HOST; lockersh --local --lock mine -- sh -c 'echo held; cat'")
		in, err := held.StdinPipe()
		must(u.t, err)
		held.start().shows("held\n")
		u.start(a, "IPCLOCKER_HOST= lockersh --local --lock mine --try --quiet echo twice").want(75, "")
		u.start(b, "IPCLOCKER_HOST= lockersh --local --lock mine --try echo another host").want(0, "another host\n")
		must(u.t, in.Close())
		held.want(0, "held\n")

		_, end := u.hold(a, "--local --lock mine") // IPCLOCKER_HOST is set here, so --local has no effect
		defer end()
		u.start(b, "lockersh --local --lock mine --try --quiet echo twice").want(75, "")
		u.start(b, "lockctl --local why mine").want(0, "(?s)mine is held by "+owner(a)+".*")
	})
}

func TestClusterThatDiesDuringTheWaitIsNotBusy(t *testing.T) {
	t.Parallel()
	f := start(t, farm.Options{})
	u, n := newUser(t, f), f.Nodes[0]
	u.hold(n, "--lock a")
	waiter := u.start(n, "lockersh --lock a --timeout 8 --busy-status 0 --quiet echo ran")
	u.until(n, "lockctl why a", "(?s)PLACE.*\n1 ")
	n.Kill()
	waiter.want(75, "lockersh: gave up .*no lock server has answered; .*majority: see lockctl status\n")
}
