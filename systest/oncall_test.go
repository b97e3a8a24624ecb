package systest

import (
	"testing"

	"github.com/lockerd/lockerd/systest/farm"
)

func TestOperatorTokenIsEnoughForOnCall(t *testing.T) {
	t.Parallel()
	d := newDesk(t)
	d.expect(0, "", `printf '[[rule]]\nprefix = "pay/"\nbreak = ["user:bob"]\n' >rules.toml`)
	f := d.start(farm.Options{Servers: 1, Agents: 1, Args: []string{"--config", d.path("rules.toml")}})
	d.expect(0, "", "for role in operator reader; do lockctl token --key-file server.key --role $role --name ann --for 1h >$role.token; done")
	const operator = "lockctl --token-file operator.token "
	for _, n := range f.Nodes {
		d.use(n)
		for _, command := range []string{"pause 'farm/*' --wait", "resume 'farm/*'"} {
			d.refused(n, 1, "permission", "only administrators and operators", "lockctl --token-file reader.token "+command)
			d.expect(0, "", operator+command)
		}
		for _, command := range []string{"pause '*'", "pause pay/a", "resume pay/a", "dismiss pay/a --user bob", "forget --silent-for 1d"} {
			d.refused(n, 1, "permission", "break list", operator+command)
		}
		d.refused(n, 1, "permission", "only administrators can", operator+"slots lic 4")
	}
	d.use(f.Nodes[0])
	d.expect(0, "", operator+"drain n1 --move --wait && "+operator+"resume --node n1")
}
