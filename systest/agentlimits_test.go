package systest

import "testing"

func TestRootOnAWorkerDoesNotRuleTheCluster(t *testing.T) {
	d := newHosts(t, "lock1 w1")
	if d == nil {
		return
	}
	d.expect(0, "", onHost("lock1", `lockctl init lock1; sh lockerd-cluster/server/install; systemctl enable --now lockerd
		for role in admin operator; do lockctl token --key-file /etc/lockerd/server.key --role $role >$role.token; scp -r $role.token w1:; done
		scp -r lockerd-cluster w1:`))
	d.expect(0, "", onHost("w1", "sh lockerd-cluster/agent/install; systemctl enable --now lockerd"))
	d.eventually("passed", onHost("w1", "lockctl status --check --addr localhost && echo passed"))

	d.expect(0, "", onHost("lock1", "lockctl drain lock1"))
	for _, command := range []string{
		"remove lock1", "transfer", "token revoke operator.token", "snapshot save backup", "drain lock1", "resume --node lock1",
		"fsfreeze --node lock1 /none -- true", "fsfreeze --node w1,lock1 /none -- true",
	} {
		d.expect(1, "an agent cannot .*--limit-agents.*token of the role admin", onHost("w1", "lockctl "+command))
	}
	d.expect(0, "", onHost("w1", "test ! -e backup; lockctl drain w1 --move --wait; lockctl resume --node w1; lockersh --lock a true"))
	d.expect(0, "executors are off on w1", onHost("w1", "! lockctl fsfreeze --node w1 /none -- true"))

	// The advice of the refusal works on the worker itself.
	d.expect(1, "only administrators", onHost("w1", "lockctl --token-file operator.token snapshot save backup"))
	d.expect(0, "Revoked", onHost("w1", `lockctl --token-file admin.token snapshot save backup
		lockctl --key-file lockerd-cluster/server/server.key resume --node lock1
		lockctl --token-file admin.token token revoke operator.token`))
	d.expect(0, "executors are off on lock1", onHost("w1", "! lockctl --token-file admin.token fsfreeze --node lock1 /none -- true"))

	// The status stays that of the worker's own node.
	d.expect(0, `Node +w1 \(agent\)`, onHost("w1", "lockctl --token-file admin.token status"))

	// New folders for an existing cluster have the limits too.
	again := func(key string) string {
		return "rm -rf again; lockctl init --dir again --key-file " + key + " lock1 >steps; grep -h limit-agents steps again/server/lockerd.toml"
	}
	d.expect(0, "^limit-agents = true\n$", onHost("lock1", again("lockerd-cluster/server/server.key")))
	d.expect(0, "^limit-agents = true\n$", onHost("lock1", again("/etc/lockerd/server.key")))
	d.expect(0, "^limit-agents = true\n$", onHost("lock1", "sed -i /limit-agents/d /etc/lockerd.toml; "+again("/etc/lockerd/server.key")))
	d.expect(64, "set it there", onHost("w1", "lockerd --check --config /etc/lockerd.toml --limit-agents"))
	d.expect(64, "needs a key", onHost("w1", "lockerd --check --data-dir data --limit-agents"))
}
