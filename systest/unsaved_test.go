package systest

import (
	"fmt"
	"testing"
)

// A user must not believe that a job is protected while its checkpoints fail.
func TestFailingCheckpointsShowUntilOneWorks(t *testing.T) {
	d := newUserHosts(t, "w1")
	if d == nil {
		return
	}
	// lockersh refuses a directory that it cannot write, so the job changes the mode.
	d.expect(0, "", startAsAnn("w1", "job", `lockersh --lock job --checkpoint ckpt --checkpoint-every 1 -- sh -c 'chmod 500 ckpt; until [ -e end ]; do sleep 0.05; done'`))
	for _, last := range []string{`(there is no good one yet|the last good one is from \S+)`, `the last good one is from 2\S+`} {
		warning := "checkpoints fail, and " + last + ": .*permission denied"
		d.eventually(warning, asAnn("w1", "lockctl why job"))
		d.expect(1, "(?s)NOT OK.*job +WARNING.*"+warning, asAnn("w1", "lockctl jobs --check"))
		d.expect(0, "", "chmod 700 /run/ann/ckpt")
		d.eventually("^OK", asAnn("w1", "lockctl jobs --check"))
		d.eventually("^0\n", asAnn("w1", "lockctl why job | grep -c warns"))
		d.expect(0, "", "chmod 500 /run/ann/ckpt")
	}
	d.expect(0, "", "chmod 700 /run/ann/ckpt; touch /run/ann/end")
	d.eventually("status 0\n", "cat /run/ann/job.log")
}

// A sandbox opens the standard streams before it makes its mount namespace.
func TestJobWithStreamsOfAnotherMountNamespaceMoves(t *testing.T) {
	d := newUserHosts(t, "w1 w2")
	if d == nil {
		return
	}
	const noted = `printf '#!/bin/sh\necho $$ >lockersh.pid; exec "$@"\n' >noted; chmod 755 noted; `
	// With one unshare, the namespace of the streams lives on. With two, it ends, and its mounts are detached.
	for i, c := range []struct{ outer, user string }{{"", "ann"}, {"unshare -m", "ann"}, {"", "setsid -w"}, {"unshare -m", "setsid -w"}} {
		job := fmt.Sprintf(`%s ./noted lockersh --lock job%d --checkpoint ckpt -- sh -c "echo before; until [ -e end ]; do sleep 0.05; done; echo after; echo lost >&2"`, c.user, i)
		home := "cd /run/ann; "
		if c.user != "ann" {
			home = "mkdir -p /run/root/ckpt; cd /run/root; export LOCKERD_CRIU=/run/bin/criu; "
		}
		d.expect(0, "", onHost("w1", home+noted+"rm -f end lockersh.pid; install -o 4711 /dev/null out; "+c.outer+` sh -c 'exec unshare -m `+job+` >>out 2>/dev/null' &
			until grep -q before out; do sleep 0.05; done; kill $(cat lockersh.pid); wait; touch end`))
		d.expect(0, "^before\nafter\n$", onHost("w2", home+job+" >/dev/null 2>&1; cat out"))
	}

	// The file has no path in the job's namespace.
	d.expect(0, "", onHost("w1", `cd /run/ann; rm end; mkdir private; mount -t tmpfs none private; install -o 4711 /dev/null private/out
		unshare -m sh -c 'umount -l private; exec ann lockersh --lock hidden --checkpoint ckpt --checkpoint-every 0.5 -- sh -c "until [ -e end ]; do sleep 0.05; done"' >>private/out 2>&1 &`))
	d.eventually("descriptor 1 is /run/ann/private/out of another mount namespace", onHost("w1", "lockctl why hidden"))
	d.expect(0, "", "touch /run/ann/end")
}
