package systest

import (
	"testing"

	"github.com/lockerd/lockerd/systest/farm"
)

func TestLicencesThatAreUsedElsewhereCount(t *testing.T) {
	t.Parallel()
	f := start(t, farm.Options{Servers: 1, Agents: 1})
	at, u := f.Nodes[1], newUser(t, f)
	u.start(at, "lockctl slots lic --elsewhere 1 --for 1h").want(1, ".*no stored count.*\n")
	u.start(at, "lockctl slots lic 4 && lockctl slots lic --elsewhere ' 02' --for 1h").want(0, ".*\n.*\nBesides, 2 slots are in use outside the cluster.\n")
	for _, wrong := range []string{"--elsewhere '' --for 1h", "--elsewhere -1 --for 1h", "--elsewhere 0", "--for 1h", "--elsewhere 1 --for 0", "4 --elsewhere 1 --for 1h"} {
		u.start(at, "lockctl slots lic "+wrong).want(64, ".*--elsewhere.*\n")
	}
	large := u.start(at, "lockersh --take lic=3 true")
	u.until(at, "lockctl why lic", "2 slots are in use outside the cluster\n.*needs 3 slots.*waits for slots that are in use elsewhere")
	u.start(at, "lockersh --take lic=2 true").want(0, "")

	u.start(at, "lockctl slots lic --elsewhere 2 --for 1 >/dev/null").want(0, "")
	u.until(at, "lockctl slots", `0 of 4, 2 elsewhere \(report overdue\) +stored +1`)
	u.until(f.Nodes[0], "lockctl status; true", "no longer reported")
	u.start(at, "lockctl slots lic --elsewhere 0 --for 0").want(0, "lic: .*\n")
	large.want(0, "")
	u.start(f.Nodes[0], "! lockctl status | grep 'no longer reported'").want(0, "")
}
