package systest

import (
	"testing"

	"github.com/lockerd/lockerd/systest/farm"
)

func TestReservationServesScriptsThatKnowNoTicket(t *testing.T) {
	t.Parallel()
	f := start(t, farm.Options{Servers: 1, Agents: 1})
	at, u := f.Nodes[1], newUser(t, f)
	u.start(at, "lockctl reserve board --reason test --ticket-file ticket").want(0, "(?s).*")
	const under = "lockersh --ticket @ticket "
	u.start(at, under+"-- lockersh --lock spare:board --take 1 printenv LOCKER_LOCK").want(0, "board\n")
	u.start(at, under+"-- lockersh --lock board -- "+under+"-- lockersh --try --lock spare:board --take 1 printenv LOCKER_LOCK").want(75, ".*busy.*\n")
	u.start(at, under+`'echo $LOCKER_FENCE; lockersh --lock board printenv LOCKER_FENCE; lockersh --exec --lock board --fence-fd 1 true' | uniq -c`).want(0, ` *3 \d+\n`)
	u.start(at, under+`'echo $LOCKER_FENCE; lockersh --lock other printenv LOCKER_FENCE' | uniq | wc -l`).want(0, " *2\n")

	u.start(at, "lockctl unreserve board --ticket ''").want(64, ".*--ticket is empty.*\n")
	u.start(at, "lockctl extend board --ticket '' --for 1h").want(64, ".*--ticket is empty.*\n")
	u.start(at, "lockersh --lock job -- lockctl unreserve job").want(1, ".*has no reservation.*\n")
	u.start(at, "lockctl extend board --for 2h && lockctl why board").want(0, "(?s).*ends in (2h|1h59).*")
	u.start(at, "lockctl unreserve board && lockersh --try --lock board true").want(0, "")
}
