package systest

import (
	"syscall"
	"testing"

	"github.com/lockerd/lockerd/systest/farm"
)

func TestHistoryTellsWhoHeldAndWhoBrokeALock(t *testing.T) {
	t.Parallel()
	if !inside(t, syscall.CLONE_NEWNET) {
		return
	}
	f := start(t, farm.Options{Servers: 1, Agents: 1, Hosts: true})
	server, agent, u := f.Nodes[0], f.Nodes[1], newUser(t, f)
	u.until(server, "lockctl status --json", `"format": ([7-9]|\d\d)`)
	u.start(agent, "echo exit 3 >job.sh; lockersh --lock db/a -- sh job.sh secret").want(3, "")
	u.start(server, "lockersh --lock db/b --for $$ --notice 0 && lockctl break --now db/b --by =eve >/dev/null && lockctl runs db/b").
		want(0, `HOST .*\n.* lost: broken .*_ann +=eve\n`)
	u.start(server, "lockctl pause 'db/*' --reason upgrade").want(0, "(?s).*")
	u.until(agent, "lockctl history 'db/*'", `START .*\n.* db/\* .* pause +\(upgrade\)\n.* db/b +root@.* break +\(as =eve\)\n.* db/b +root .* broken by =eve .*\n.* db/a +root .* exit 3 +sh job.sh\n$`)
	u.start(agent, "lockctl history --user =eve --csv").want(0, `kind,.*\nhold,.*,db/b,,root,.*,broken,'=eve,.*\n`)
	u.start(server, "lockctl history --json --host "+agent.Hostname()).want(0, `\[\n\{"kind":"hold","locks":\["db/a"\].*"status":3,.*\}\n\]\n`)
	u.start(agent, "lockctl usage db/a").want(0, `(?s)db/a from .*holds +1, of which 1 failed.*\nroot +1 .*`)
	u.start(agent, "lockctl history --since 7").want(64, "lockctl: --since .*such as.*\n")
}
