package systest

import (
	"testing"

	"github.com/lockerd/lockerd/systest/farm"
)

// The guests here are not descendants of their job, as if they ran on another host.
func TestGuestsOfAJob(t *testing.T) {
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
	const parent = ` --guests 'echo $LOCKER_TICKET >ticket; echo $LOCKER_FENCE >fence; echo held; until [ -e done ]; do sleep 0.05; done; exit 3'`
	for lock, options := range map[string]string{"plain": "", "once": "--job once --once 1h", "shared": "--shared", "failover": "--failover 5m", "exec": "--exec"} {
		run("the lock outlasts a job: "+lock, func(u *user) {
			job := u.start(at, "lockersh --lock "+lock+" "+options+parent)
			job.shows("held")
			u.start(at, "lockersh --ticket @ticket -- lockersh --reentrant --shared --lock "+lock+" printenv LOCKER_FENCE | cmp fence").want(0, "")
			u.start(at, "lockctl unreserve --ticket @ticket").want(1, ".*belongs to a job.*\n")
			guest := u.start(at, "lockersh --ticket - --grace 5m -- sh slow guest <ticket")
			guest.shows("runs")
			u.start(at, "touch done").want(0, "")
			job.want(3, "held\n")
			guest.shows("ending\n")
			u.start(at, "lockersh --ticket @ticket echo ran").want(76, ".*its job has ended.*\n")
			next := u.start(at, "lockersh --lock "+lock+" cat ended")
			u.until(at, "lockctl why "+lock, "(?s)until its guests have ended.*PLACE")
			u.start(at, "touch go-guest").want(0, "")
			guest.want(76, "(?s).*the job that this command belongs to has ended.*")
			next.want(0, "guest\n")
			if lock == "once" {
				u.start(at, "lockersh --lock once --job once --once 1h echo ran; lockctl runs once").want(0, `(?s)lockersh: skipped: [^\n]*status 3\n[A-Z].*\b3\b.*`)
			}
		})
	}
	run("a newer job replaces the guests too", func(u *user) {
		job := u.start(at, "lockersh --lock deploy --replace"+parent)
		job.shows("held")
		guest := u.start(at, "lockersh --ticket @ticket --grace 5m -- sh slow guest")
		guest.shows("runs")
		next := u.start(at, "lockersh --lock deploy --replace cat ended")
		job.want(76, "(?s).*replaced by.*")
		u.start(at, "touch go-guest").want(0, "")
		guest.want(76, "(?s).*replaced by.*")
		next.want(0, "guest\n")
	})
	run("the ticket travels outside the command line", func(u *user) {
		u.start(at, `lockersh --lock t --guests 'printf "%s\r\nrest\n" $LOCKER_TICKET | env -u LOCKER_TICKET lockersh --ticket - --guests -- lockersh --ticket env cat'`).want(0, "rest\n")
		u.start(at, "lockctl reserve shown --reason test >ticket").want(0, "")
		for _, line := range []string{"lockersh --ticket $T echo ran", "lockersh --ticket=$T --stdio", "lockersh --ticket $T --for $$", "lockctl extend --ticket $T --for 1h"} {
			u.start(at, "T=$(cat ticket); "+line+" 2>said; s=$?; grep -v $T said; exit $s").want(64, "(?s).*ps shows it.*@FILE, - .* env .*")
		}
		u.start(at, "lockctl unreserve --ticket $(cat ticket)").want(0, "")
		u.start(at, "lockersh --ticket env true").want(64, ".*LOCKER_TICKET is not set.*\n")
		u.start(at, "lockersh --ticket - true </dev/zero").want(64, ".*not a ticket.*\n")
		u.start(at, "lockersh --lock t --guests --for $$").want(64, ".*--guests.*\n")
	})
	run("a guest has no more than its parent", func(u *user) {
		u.start(at, "lockersh --lock s --shared --guests -- lockersh --ticket env -- lockersh --lock s --reentrant --try true").want(75, ".*busy.*\n")
		u.start(at, "lockersh --take x=2 --slots x=4 --lock dir --guests -- lockersh --ticket env --take x=1 -- lockersh --ticket env --take x=1 printenv LOCKER_LOCK LOCKER_SLOTS").want(0, "x\n1\n")
	})
	run("a part has guests of its own", func(u *user) {
		u.start(at, "lockctl reserve board --slots 4 --take 2 --reason x >sweep").want(0, ".*\n")
		_, end := u.hold(at, "--ticket @sweep --take 1")
		defer end()
		part := u.start(at, "lockersh --ticket @sweep --take 1"+parent)
		part.shows("held")
		u.start(at, "lockersh --ticket @ticket printenv LOCKER_FENCE | cmp fence; lockersh --ticket @ticket printenv LOCKER_SLOTS").want(0, "1\n")
		u.start(at, "lockctl unreserve --ticket @ticket").want(1, "lockctl: refused: the ticket belongs to a job.*\n")
		guest := u.start(at, "lockersh --ticket @ticket --grace 5m -- sh slow guest")
		guest.shows("runs")
		u.start(at, "touch done").want(0, "")
		part.want(3, "held\n")
		guest.shows("ending\n")
		next := u.start(at, "lockersh --ticket @sweep --take 1 cat ended")
		u.until(at, "lockctl why board", "(?s)until its guests have ended.*PLACE")
		u.start(at, "touch go-guest").want(0, "")
		guest.want(76, "(?s).*the job that this command belongs to has ended.*")
		next.want(0, "guest\n")
	})
	run("only the inner part of a guest fails over by itself", func(u *user) {
		const inner = " -- lockersh --lock cpu --reentrant --take 1 --failover 5m -- lockctl why cpu | grep 'fails over' | wc -l"
		u.start(at, "lockersh --lock cpu --slots 2 --take 2"+inner).want(0, " *0\n")
		u.start(at, "lockersh --lock cpu --slots 2 --take 2 --guests -- lockersh --ticket env"+inner).want(0, " *1\n")
	})
	run("guests divide a reservation", func(u *user) {
		u.start(at, "lockctl reserve gpu --slots 8 --take 3 --reason x >ticket").want(0, ".*\n")
		_, end := u.hold(at, "--ticket @ticket --take 2")
		u.start(at, "lockersh --ticket @ticket --take 1 printenv LOCKER_SLOTS").want(0, "2\n")
		u.start(at, "lockersh --ticket @ticket --take 2 --try true").want(75, "lockersh: the lock is busy: other parts of the same hold .* lockctl why gpu\n")
		u.start(at, "lockersh --lock cpu --slots 8 --take 2 --guests -- lockersh --lock cpu --reentrant --take 2 -- lockersh --ticket env --take 1 --timeout 1 true").
			want(75, "(lockersh: deadlock: .*\n)?lockersh: gave up waiting for the lock: other parts of the same hold .* lockctl why cpu\n")
		u.start(at, "lockersh --ticket @ticket --take 4 true").want(69, ".*has only 3.*\n")
		all := u.start(at, "lockersh --ticket @ticket --take 3 -- sh slow all")
		u.until(at, "lockctl locks gpu", "takes 3")
		end()
		all.shows("runs 0,1,2")
		late := u.start(at, "lockersh --ticket @ticket --take 2 echo ran")
		u.until(at, "lockctl locks gpu", "takes 2")
		u.start(at, "touch go-all; lockctl unreserve --ticket @ticket").want(0, "(?s).*")
		late.want(76, ".*has ended\n")
		all.want(76, "(?s).*")
	})
	// Each job keeps its part until two have started, and fails if another one has the same part.
	const sweep = `cat >job <<'END'
p=$LOCKER_LOCK$LOCKER_SLOTS; mkdir $p; echo $p >>parts; echo $LOCKER_FENCE >>fences
until [ $(wc -l <parts) -ge 2 ]; do sleep 0.05; done; rmdir $p
END
`
	for _, c := range [][3]string{
		{"--lock p --slots 8 --take 2", "--lock p --take 1", "p0\np1\n"},
		{"--lock p", "--lock p --slots 2 --take 1", "p0\np1\n"},
		{"--lock a:b --all", "--lock a:b:c --take 1", "a\nb\n"},
		{"--lock p --slots 8 --take 4 -- lockersh --lock p --reentrant --take 2", "--lock p --take 1", "p0\np1\n"},
	} {
		run("inner calls divide "+c[0], func(u *user) {
			u.start(at, sweep+"lockersh "+c[0]+" 'echo $LOCKER_FENCE >fences; for i in 1 2 3 4; do lockersh --reentrant "+c[1]+" sh job & done; wait'; sort -u parts; uniq -c fences").want(0, c[2]+` *5 \d+\n`)
		})
	}
}
