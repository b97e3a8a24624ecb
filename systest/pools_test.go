package systest

import (
	"testing"

	"github.com/lockerd/lockerd/systest/farm"
)

// slowToEnd is a job that notes its end some time after SIGTERM: when the file go-NAME exists.
const slowToEnd = `cat >slow <<'END'
trap 'echo ending; until [ -e go-$1 ]; do sleep 0.05; done; echo $1 >>ended; exit 0' TERM
exec 2>/dev/null; echo runs $LOCKER_SLOTS
while :; do sleep 0.05; done
END`

// The clients ask an agent, so that slots and causes have to pass the link between the nodes.
func TestPoolsAndReservations(t *testing.T) {
	t.Parallel()
	f := start(t, farm.Options{Servers: 1, Agents: 1})
	at := f.Nodes[1]
	run := func(name string, test func(u *user)) {
		t.Run(name, func(t *testing.T) {
			u := newUser(t, f)
			u.start(at, slowToEnd).want(0, "")
			test(u)
		})
	}
	run("the count changes in use", func(u *user) {
		_, end := u.hold(at, "--lock gpu --slots 8 --take 3 --reason 'a b'")
		u.start(at, "lockctl locks gpu; lockctl why gpu").want(0, `(?s).*slots 0,1,2 \(3 of 8\).* a b\ngpu has 3 of 8 .*reason: a b\n.*`)
		large := u.start(at, "lockersh --lock gpu --slots 8 --take 6 echo ran")
		u.until(at, "lockctl locks gpu", "takes 6")
		small := u.start(at, "lockersh --exec --lock gpu --slots 9 --take 2 'echo $LOCKER_SLOTS'")
		u.until(at, "lockctl locks gpu", "takes 2")
		u.start(at, "lockctl slots gpu 2").want(0, "gpu: 3 of 2 .*\n.*refused.*\n")
		large.want(69, ".*takes 6 slots, but \"gpu\" has only 2\n")
		u.start(at, "lockctl slots gpu 5").want(0, ".*\n")
		small.want(0, "3,4\n")
		u.start(at, "lockersh --lock gpu --take 2 -- lockersh --lock gpu --take 1 --reentrant -- lockersh --lock other 'echo $LOCKER_SLOTS'").want(0, "3\n")
		u.start(at, "lockersh --lock gpu --take 2 -- lockersh --lock gpu --take 4 --reentrant --fail-on-deadlock true").want(77, ".*deadlock.*\n")
		u.start(at, "lockersh --lock a:b:c --take 2 'echo $LOCKER_LOCK'").want(0, "a:b\n")
		end()
	})
	run("the timeout of a named part is a failure", func(u *user) {
		const part = "lockersh --lock parts --take 1 --reentrant"
		u.start(at, "lockersh --lock parts --slots 1 '"+part+` "touch runs; until test -e over; do sleep 0.05; done" &
			until test -e runs; do sleep 0.05; done; `+part+" --exec --job late --timeout 1 true; touch over; wait'").want(0, "(?s).*")
		u.start(at, "lockctl jobs --lock parts --job late --check").want(1, "(?s)NOT OK: .* FAILED .*")
	})
	run("the newest job replaces the others", func(u *user) {
		first := u.start(at, "lockersh --lock deploy --replace --grace 5m -- sh slow first")
		first.shows("runs")
		second := u.start(at, "lockersh --lock deploy --newest echo ran")
		u.until(at, "lockctl locks deploy", "newest")
		third := u.start(at, "USER=third lockersh --lock deploy --replace cat ended")
		second.want(80, "lockersh: replaced: .*_third has made a newer request\n")
		first.shows("ending\n")
		u.until(at, "lockctl why deploy", "it lasts until its job has ended")
		u.start(at, "touch go-first").want(0, "")
		first.want(76, "(?s).*replaced by .*_third.*")
		third.want(0, "first\n")
	})
	for lock, end := range map[string]string{"ended": "unreserve ended --ticket @ticket", "broken": "break broken"} {
		run("a reservation is "+lock+" under two commands", func(u *user) {
			u.start(at, "lockctl reserve "+lock+" --reason demo --slots 2 --take 2 >ticket").want(0, ".*slots 0,1.*\n")
			one := u.start(at, "lockersh --ticket @ticket --grace 5m --failover 5m -- sh slow one $(cat ticket)")
			two := u.start(at, "LOCKER_TICKET=$(cat ticket) lockersh --ticket env --grace 5m --exec -- sh slow two")
			one.shows("runs 0,1")
			two.shows("runs 0,1")
			u.start(at, "(lockctl why --json "+lock+"; lockctl locks --json) | grep -f ticket").want(1, "")
			next := u.start(at, "lockersh --lock "+lock+" --slots 2 cat ended")
			u.until(at, "lockctl locks "+lock, "waits")
			ending := u.start(at, "lockctl --timeout 5m "+end)
			two.shows("ending\n")
			u.start(at, "touch go-one; lockersh --ticket @ticket echo ran").want(76, ".*not valid.*\n")
			one.want(76, "(?s).*lost the lock.*")
			u.start(at, "touch go-two").want(0, "")
			two.want(0, "(?s).*")
			next.want(0, "one\ntwo\n")
			ending.want(0, "(?s).*")
			u.start(at, "lockctl unreserve "+lock+" --ticket @ticket").want(1, ".*not valid.*\n")
		})
	}
	run("a local server has them too", func(u *user) {
		u.start(nil, `lockctl --local slots gpu 4 && lockctl --local reserve gpu --take 2 --reason x >ticket &&
			lockersh --local --ticket @ticket 'echo $LOCKER_SLOTS' && lockctl --local unreserve --ticket @ticket`).want(0, ".*\n.*\n0,1\n")
	})
	run("a ticket that is not printed reserves nothing", func(u *user) {
		u.start(at, "lockctl reserve board --reason x >/dev/full").want(74, ".*\n")
		u.start(at, "lockersh --lock board --try true").want(0, "")
		// The pipe is full, so lockctl has its grant, but cannot print.
		stuck := u.start(at, `mkfifo pipe; exec 3<>pipe; dd if=/dev/zero of=pipe bs=4096 oflag=nonblock 2>/dev/null
			exec lockctl reserve board --reason x >&3`)
		u.until(at, "lockctl locks board", "reserved")
		must(u.t, stuck.Process.Kill())
		_ = stuck.Wait() // it was killed
		u.start(at, "lockersh --lock board true").want(0, "")
	})
}
