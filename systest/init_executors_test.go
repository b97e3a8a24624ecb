package systest

import "testing"

func TestInitInstallsAndRemovesExecutors(t *testing.T) {
	d := newHosts(t, "lock1")
	if d == nil {
		return
	}
	const show = "grep -h '^executors\\|^failover' /etc/lockerd.toml /etc/lockerd/client.toml; ls /etc/systemd/system/lockerd.service.d"
	d.expect(0, "run as root", onHost("lock1", "lockctl init --dir . --executors fs,checkpoint lock1; sh server/install"))
	d.expect(0, `^executors = \["fs", "checkpoint"\]\nfailover = "5m"\nexecutors.conf\njobs.conf\n$`, onHost("lock1", show))
	d.expect(0, "", onHost("lock1", "lockctl init --dir less --key-file server/server.key --failover off lock1; sh less/server/install"))
	d.expect(0, `^failover = "off"\nexecutors.conf.~1~\njobs.conf.~1~\n$`, onHost("lock1", show))
	d.expect(64, "out of range", onHost("lock1", "lockctl init --failover 1s lock1"))
}
