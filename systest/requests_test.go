package systest

import (
	"testing"

	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/systest/farm"
)

// The clients ask an agent, so that tagged fields have to pass the link between the nodes.
func TestRequestsForSeveralPools(t *testing.T) {
	t.Parallel()
	f := start(t, farm.Options{Servers: 1, Agents: 1})
	at := f.Nodes[1]
	run := func(name string, test func(u *user)) { t.Run(name, func(t *testing.T) { test(newUser(t, f)) }) }
	run("amounts by name", func(u *user) {
		const job = "lockersh --take gpu=2 --slots gpu=8 --slots lic-a=1 --lock dir "
		_, end := u.hold(at, "--lock dir")
		first := u.start(at, job+"-- lockersh --slots cpu=4 'echo $LOCKER_SLOTS_gpu $LOCKER_SLOTS_lic_a $LOCKER_SLOTS'")
		u.until(at, "lockctl locks gpu", "takes 2:1:all")
		u.start(at, "lockersh --take gpu=7 --slots gpu=8 --try true").want(75, ".*kept for an earlier request of .*\n")
		_, endLater := u.hold(at, "--take gpu=6 --slots gpu=8")
		end()
		first.want(0, "6,7 0 0\n")
		u.start(at, job+"-- lockersh --reentrant --take gpu=1 'echo $LOCKER_SLOTS_gpu'").want(0, "6\n")
		u.start(at, job+"-- lockersh --reentrant --lock dir --try true").want(0, "")
		u.start(at, job+"-- lockersh --reentrant --lock gpu --try true").want(75, ".*\n")
		u.start(at, job+"-- lockctl why gpu").want(0, "(?s)gpu has 8 of 8 .*slots 6,7\n.*")
		u.start(at, "lockctl usage gpu").want(0, "(?s).*peak +8 of 8.*")
		endLater()
	})
	run("mistakes", func(u *user) {
		u.start(at, "lockersh --all --lock a --take 4 --lock b --take 1 --slots 4 'echo $LOCKER_SLOTS'").want(64, ".*--take has different numbers.*\n")
		for _, options := range []string{
			"--take a=1 --take a=2", "--take =1", "--take a=0", "--take a=1 --slots 2", "--take a=1 --lock b:c", "--take a=1 --once 1m",
			"--lock a --take 4097", "--lock a:b --all --take 2049",
		} {
			u.start(at, "lockersh "+options+" echo ran").want(64, "%Error: .*\n")
		}
		u.start(at, `lockersh --quiet --take m=8 --slots m=8 --for $$; lockersh --take m=6 --release --for $$
			lockersh --take m=8 --release --for $$; echo $?`).want(0, ".*nothing was released.*\n0\n")
	})
	run("a whole pool is full", func(u *user) {
		u.start(at, "lockctl slots card 3; lockersh --lock card 'echo $LOCKER_SLOTS; lockctl slots card; lockctl why card'; lockctl usage card").
			want(0, "(?s).*\n0,1,2\n.*card +3 of 3 .*card has 3 of 3 .*peak +3 of 3.*")
	})
	run("a reservation with amounts", func(u *user) {
		u.start(at, "lockctl reserve bench --slots probe=4 --take probe=2 --reason x >/dev/null").want(0, ".*reserved (bench, slots 0,1 of probe|slots 0,1 of probe, bench)\n")
	})
	run("a ticket file", func(u *user) {
		const reserve = "lockctl reserve board --reason x --newest --ticket-file t"
		u.start(at, reserve+" && cp t old && "+reserve+" && cmp t old && stat -c %a t").want(0, "600\n")
		u.start(at, "lockctl reserve other --reason x --ticket-file t").want(1, ".*holds board.*\n")
		u.start(at, "echo notes >t2; "+reserve+"2").want(64, ".*stays as it is.*\n")
		u.start(at, "lockctl extend --ticket @t --for 2h && lockctl why board").want(0, "(?s)The reservation now ends at .*ends in (2h|1h59).*")
		u.start(at, "lockctl extend --ticket @t --for 0.01 >/dev/null && lockersh --lock board true && "+reserve+" && lockersh --ticket @t true").want(0, ".*asking anew\n")
		u.start(at, "lockctl extend --ticket @old --for 2h").want(1, ".*not valid.*\n")
	})
	run("cancel and break", func(u *user) {
		testenv.NeedUserNamespaces(u.t)
		u.start(at, "lockctl reserve ci/a --reason x && lockctl reserve cd --reason x").want(0, ".*\n.*\n")
		ann, bob := u.start(at, "USER=ann unshare --map-user=54321 lockersh --lock ci/a echo ran"), u.start(at, "USER=bob lockersh --lock ci/a echo ran")
		u.until(at, "lockctl cancel --prefix ci/ --dry-run | grep -c ^Would", "2")
		u.start(at, "lockctl cancel ci/a --host elsewhere").want(1, ".*no such request.*\n")
		u.start(at, "lockctl break --prefix ci/ --dry-run").want(0, "Would break: ci/a, .*\n")
		u.start(at, "lockctl cancel ci/a --user ann --by carol").want(0, "Cancelled: .*_ann, waiting for ci/a\n")
		ann.want(81, "lockersh: the request was cancelled by carol\n")
		u.start(at, "lockctl break --prefix ci/").want(0, "Broken: ci/a, .*\n")
		bob.want(0, "ran\n")
		u.start(at, "lockersh --lock cd --try true").want(75, ".*\n")
	})
}
