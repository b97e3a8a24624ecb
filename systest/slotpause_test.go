package systest

import (
	"fmt"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/systest/farm"
)

func TestPoolGoesOnWithoutAStoppedSlot(t *testing.T) {
	t.Parallel()
	f := start(t, farm.Options{Servers: 1, Agents: 1})
	at, u := f.Nodes[1], newUser(t, f)
	_, endFirst := u.hold(at, "--lock gpu --slots 3")
	u.start(at, "lockctl slots gpu 3 && lockersh --take gpu=1 false").want(1, "gpu: 1 of 3.*\n")
	_, endSecond := u.hold(at, "--take gpu=1")
	large := u.start(at, "lockersh --take gpu=3 'echo $LOCKER_SLOTS'")
	u.until(at, "lockctl why gpu", "kept for")
	small := u.start(at, "lockersh --take gpu=1 'echo $LOCKER_SLOTS'")
	u.until(at, "lockctl slots gpu", "stored +2")

	u.start(at, "lockctl pause 'gpu[1]'").want(64, ".*run lockctl pause --slot 1 gpu.*\n")
	u.start(at, "lockctl reserve 'gpu[1]' --reason test").want(64, ".*reserves no slot.* --reason TEXT --slots 3 --take 1 gpu;.*\n")
	for _, name := range []string{"gpu[1]", "a:b", "a*"} {
		u.start(at, "lockctl reserve --reason test '"+name+"'").want(64, ".*put -- before it.*\n")
		u.start(at, "T=$(lockctl reserve --reason test -- '"+name+`') && lockctl unreserve --ticket "$T"`).want(0, "")
	}
	u.start(at, "lockersh --lock part true && lockctl reserve 'arr[1]' --reason test --for 1 >/dev/null && lockctl reserve 'part[1]' --reason test --for 1 >/dev/null").want(0, "")
	u.start(at, "lockctl pause gpu --slot ''").want(64, ".*--slot is empty.*\n")
	u.start(at, "lockctl pause 'gpu*' --slot 1").want(64, ".*one pool.*\n")
	u.start(at, "lockctl pause gpu --slot 1,3").want(1, ".*no slot 3: its numbers are 0 to 2\n")
	for _, req := range []api.PauseRequest{{Scope: api.ScopeLock, Name: "gpu", Slots: "1"}, {Scope: api.ScopeSlot, Name: "gpu"}} {
		_, err := f.Nodes[0].AdminAPI().Pause(t.Context(), req)
		must(t, matches(fmt.Sprint(err), "slots.* slot|slots.* scope"))
	}
	u.start(at, "lockctl pauses").want(0, "No grants are held back.\n")

	reason := strings.Repeat("r", 256)
	pause := u.start(at, "lockctl pause gpu --slot 1 --wait --reason "+reason+" && test -e ending")
	small.want(0, "2\n")
	u.until(at, "lockctl pauses", `slot 1 of gpu .* 1 +1 +`+reason)
	u.until(at, "lockctl why gpu", "has stopped slot 1: "+reason+"\n.* at place 1 needs 3 slots, .*others pass\na run")
	u.start(at, "touch ending").want(0, "")
	endSecond()
	pause.want(0, "(?s)Paused: slot 1 of gpu. Still held: 1.*")
	endFirst()
	u.start(at, "lockersh --take gpu=2 'echo $LOCKER_SLOTS'").want(0, "0,2\n")
	u.until(at, "lockctl usage gpu", "0 +2 +0 +-\n1 +2 +1 +yes\n2 +2 +0 +-\n")
	u.until(at, "lockctl history gpu", "slot 1: "+reason)

	u.start(at, "lockctl resume gpu").want(1, ".*add --slot 1\n")
	u.start(at, "lockctl resume 'gpu[1]'").want(1, ".*run lockctl resume --slot 1 gpu\n")
	u.start(at, "lockctl pause gpu && lockctl resume gpu --slot 0-2 && lockctl pauses").want(0, ".*\nResumed: slot 1 of gpu.\nPAUSED.*\nlock gpu .*\n")
	u.start(at, "lockctl resume gpu").want(0, ".*\n")
	large.want(0, "0,1,2\n")
	u.start(at, "lockctl pause 'cell[1]'").want(0, "Paused: lock cell.*\n.*exactly this name.*--slot 1.*\n")

	longest := "16777215"
	for n := 16777213; len(longest) < 512; n -= 2 {
		longest = fmt.Sprint(n, ",", longest)
	}
	u.start(at, "lockctl pause big --slot 1,"+longest).want(1, ".*longer than 512 bytes.*\n")
	u.start(at, "lockctl pause big --wait --slot "+longest+" --reason "+reason).want(0, "Paused: slots "+longest+" of big.*\n.*no pool big is known.*\n")
	u.until(at, "lockctl history big --json", longest+": "+reason)
	u.until(at, "lockctl usage big", "16777215 +0 +0 +yes")
}
