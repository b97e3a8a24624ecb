package systest

import (
	"testing"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

// untilFile returns a script that waits for a file.
func untilFile(name string) string { return "until [ -e " + name + " ]; do sleep 0.05; done" }

// Around a job, these things can change: a library, an open file, and the meaning of its pids.
func TestContinuedJobMeetsAChangedHost(t *testing.T) {
	d := newUserHosts(t, "w1 w2")
	if d == nil {
		return
	}
	start := func(host, name, command string) {
		d.expect(0, "", startAsAnn(host, name, command+" & echo $! >"+name+".pid; wait $!"))
	}
	save := func(host, name string) {
		d.expect(0, "", asAnn(host, "kill $(cat "+name+".pid)"))
		d.eventually("last checkpoint is kept.*\nstatus 143\n", "cat /run/ann/"+name+".log")
	}

	// An upgrade replaces a library in a directory of root. The job moves there and back.
	const upgraded = "lockersh --lock upgraded --checkpoint ckpt -- env LD_LIBRARY_PATH=/run/lib sh -c 'uname -n >>starts; until [ -e end ]; do sleep 0.05; done'"
	d.expect(0, "", `install -D $(ldd /bin/sh | awk '/libc\.so/ { print $3 }') /run/lib/libc.so.6`)
	start("w1", "first", upgraded)
	d.eventually("w1", "cat /run/ann/starts")
	d.expect(0, "", "cd /run/lib; cp -p libc.so.6 new; echo patched >>new; mv new libc.so.6")
	save("w1", "first")
	d.expect(0, "after a move, .*owners and groups .*--checkpoint-setuid", "cat /run/ann/first.log")
	start("w2", "second", upgraded)
	d.eventually("continues from its checkpoint", "cat /run/ann/second.log")
	save("w2", "second")
	start("w1", "third", upgraded)
	d.eventually("continues from its checkpoint .* made on w2", "cat /run/ann/third.log")
	d.expect(1, "^$", onHost("w2", "ls -A /tmp | grep deleted"))

	// A step takes a lock as IPC::Locker does, by its host's name and its pid.
	d.expect(0, "", `cat >/run/ann/job <<'END'
exec 4>'so far'; echo 10% >&4; `+untilFile("moved")+`
(
	exec 3<>/dev/tcp/127.0.0.1/1751
	printf 'user step\nlocks table\nblock 1\ntimeout 0\nautounlock 1\nhostname w2\npid %s\nLOCK\n\nEOF\n' $BASHPID >&3
	echo $BASHPID >step; cat <&3 >answer; exec 3<&-; `+untilFile("done")+`
)
`+untilFile("end")+"\nEND\nchmod 644 /run/ann/job")
	const job = "TMPDIR=/run/ann lockersh --lock job --checkpoint ckpt "
	start("w1", "before", job+"-- bash job")
	d.eventually("10%", "cat '/run/ann/so far'")
	save("w1", "before")
	d.expect(0, "", "cd /run/ann; echo 20% >'so far'; touch moved")
	start("w2", "refused", job+"-- bash job")
	d.eventually("/run/ann/so far.*to start the job anew.*\nstatus 71\n", "cat /run/ann/refused.log")
	start("w2", "after", job+"--checkpoint-accept 'so far' -- bash job")
	d.eventually("locked 1", "cat /run/ann/answer")
	d.eventually("from now on, .*owners and groups", "cat /run/ann/after.log")
	d.expect(1, "^$", "grep -h 'temporary files' /run/ann/before.log /run/ann/after.log")
	for _, host := range []string{"w1", "w2"} {
		start(host, "barrier."+host, "pidwatch --wait w2:$(cat step)")
	}
	d.expect(75, "", asAnn("w1", "lockersh --timeout 2 --lock table true"))
	d.expect(1, "^$", "grep -h ^status /run/ann/barrier.*.log")
	d.expect(0, "", asAnn("w1", "touch done; lockersh --timeout 60 --lock table true"))
	d.eventually("^status 0\nstatus 0\n$", "grep -h ^status /run/ann/barrier.*.log")

	d.expect(0, "", "touch /run/ann/end")
	d.eventually("status 0\n", "cat /run/ann/after.log")
	d.eventually("status 0\nw1\n$", "cd /run/ann; cat third.log starts")
}

// The job has an open and a closed temporary file, a killed child that it has not reaped, and a log that is rotated between its two moves.
func TestJobMovesWithAllItsData(t *testing.T) {
	testenv.NeedProgram(t, "python3")
	d := newUserHosts(t, "w1 w2")
	if d == nil {
		return
	}
	d.expect(0, "", `cat >/run/ann/job.py <<'END'
import os, subprocess, tempfile, time
closed, rows, results = tempfile.mktemp(), open(tempfile.mktemp(), "a"), open("results", "a")
with open(closed, "w") as f: f.write("closed")
print("one", file=rows, flush=True)
children = [subprocess.Popen(["sh", "-c", end]) for end in ("kill -9 $$", "exit 0", "exit 3")]
for c in children: os.waitid(os.P_PID, c.pid, os.WEXITED | os.WNOWAIT)
print("begun", flush=True)
while not os.path.exists("end"): time.sleep(0.05)
print("two", file=rows, flush=True)
print(open(closed).read(), *open(rows.name).read().split(), *[c.wait() for c in children], file=results, flush=True)
END
chmod 644 /run/ann/job.py`)
	start := func(host, name string) {
		d.expect(0, "", startAsAnn(host, name, "env -u TMPDIR lockersh --lock job --checkpoint ckpt -- python3 job.py & echo $! >pid; wait $!"))
	}
	for _, run := range []struct{ host, sign string }{{"w1", "begun"}, {"w2", "continues from"}} {
		start(run.host, run.host)
		d.eventually(run.sign, "cat /run/ann/"+run.host+".log")
		d.expect(0, "^700\n$", onHost(run.host, "stat -c %a /tmp/lockersh.tmp-*"))
		d.expect(0, "", asAnn(run.host, "kill $(cat pid)"))
		d.eventually("last checkpoint is kept.*\nstatus 143\n", "cat /run/ann/"+run.host+".log")
	}
	d.expect(0, "", asAnn("w2", "rm w1.log; mv results away; touch end"))
	start("w2", "refused")
	d.eventually(`is kept: .*"/run/ann/results".*\nstatus 71\n`, "cat /run/ann/refused.log")
	d.expect(0, "", asAnn("w2", "test ! -e results; mv away results"))
	start("w2", "last")
	d.eventually(`(?s)created the missing "/run/ann/w1.log".*status 0\n`, "cat /run/ann/last.log")
	d.expect(0, "^closed one two -9 0 3\n$", "cat /run/ann/results")
	for _, host := range []string{"w1", "w2"} {
		d.expect(1, "^$", onHost(host, "ls -A /tmp | grep lockersh.tmp"))
	}
}

// A job writes to files whose modes forbid that, as git, cp and tar do. It continues once where it was saved, and once from an earlier point.
func TestJobContinuesInFilesThatItCannotOpenAgain(t *testing.T) {
	d := newUserHosts(t, "w1 w2")
	if d == nil {
		return
	}
	d.expect(0, "", `cat >/run/ann/job <<'END'
exec 3>object 4<>secret 5>deleted 6<deleted 7>twin; ln twin link; exec 8<link
chmod 444 object deleted twin; chmod 0 secret; rm deleted
for fd in 3 4 5; do echo one >&$fd; done
echo begun; `+untilFile("more")+`
[ -e end ] || echo a long line that is not repeated >&3
`+untilFile("end")+`
for fd in 3 4 5; do echo two >&$fd; done
stat -c %a object secret; cat <&6
`+"END\nchmod 644 /run/ann/job")
	const job = "lockersh --lock job --checkpoint ckpt --checkpoint-every 5m -- sh job"
	runUntil := func(host, name, pattern, script string) {
		d.expect(0, "", startAsAnn(host, name, job+" & echo $! >pid; wait $!"))
		d.eventually(pattern, script)
		d.expect(0, "", asAnn(host, "kill $(cat pid)"))
		d.eventually("last checkpoint is kept.*\nstatus 143\n", "cat /run/ann/"+name+".log")
	}
	runUntil("w1", "first", "(?m)^begun$", "cat /run/ann/first.log")
	d.expect(0, "", asAnn("w1", "cp -a ckpt early; touch more"))
	runUntil("w2", "second", "one\na long line", "cat /run/ann/object")
	d.expect(0, "^444\n0\n$", "cd /run/ann; stat -c %a object secret")

	// On w2, the job has gone on counting pids from where w1 was. If w1 used one of those, lockersh would wait for it.
	d.expect(0, "", onHost("w1", "echo 20000 >/proc/sys/kernel/ns_last_pid"))

	// A restart that fails leaves the modes as they were.
	d.expect(0, "", asAnn("w1", "mv link away"))
	d.expect(0, "", startAsAnn("w1", "refused", job))
	d.eventually("cannot be restored.*link.*\nstatus 71\n", "cat /run/ann/refused.log")
	d.expect(0, "^444\n0\n$", "cd /run/ann; mv away link; stat -c %a object secret")

	// A restart that is killed leaves the wider mode.
	d.expect(0, "", asAnn("w1", "rm ckpt/*.ckpt; mv early/*.ckpt ckpt; chmod 600 secret; touch end"))
	d.expect(0, "", startAsAnn("w1", "third", job))
	d.eventually("repeats its work(?s:.*)status 0\n", "cat /run/ann/third.log")
	d.expect(0, "\n444\n0\none\ntwo\n$", "cat /run/ann/first.log")
	d.expect(0, "^one\ntwo\none\ntwo\n$", "cd /run/ann; cat object secret")
}

// The job's regular checkpoints have worked, and only the drain finds out that it has got a worker outside its tree.
func TestDrainKeepsAJobWhoseLastCheckpointFails(t *testing.T) {
	d := newUserHosts(t, "w1")
	if d == nil {
		return
	}
	start := func(job, options, first string) {
		d.expect(0, "", startAsAnn("w1", job, "lockersh --lock "+job+" "+options+" --checkpoint ckpt --checkpoint-every 5m -- sh -c 'cr_checkpoint --self unused; ({ "+
			untilFile(job+".calm")+"; } &); "+first+"; echo works; "+untilFile(job+".end")+"'"))
		d.eventually("works\n", "cat /run/ann/"+job+".log")
	}
	start("recovers", "--preemptible", ":")
	start("finishes", "--preemptible", ":")
	start("stays", "", ":")
	const cost, cause = `the work of \S+ since its last good checkpoint(?:, or all if [a-z ]+)?: `, `, .*parent has ended.*"sh" \(\d+\)`
	d.expect(0, "", onHost("lock1", "lockctl drain w1 --move --wait </dev/null >/run/drain 2>&1 &"))
	d.eventually("(?s:.*(?-s:Cannot be saved, and runs on; its end would cost "+cost+`\w+`+cause+")){3}", "cat /run/drain")
	d.expect(0, `"warning_kind": "unsaved"`, onHost("lock1", "lockctl locks --json recovers"))

	d.expect(0, "", "cd /run/ann; touch finishes.calm finishes.end stays.calm stays.end recovers.calm")
	for _, job := range []string{"finishes", "stays"} {
		d.eventually("runs on, because it could not be saved\n(?s:.*)status 0\n", "cat /run/ann/"+job+".log")
		d.eventually(`"verdict":"succeeded"`, onHost("lock1", "lockctl history --json "+job))
	}

	// A second drain saves the job that has calmed down, and names one that exits in place of its checkpoint. Scripts may still have the option.
	d.expect(0, "", onHost("lock1", "lockctl resume --node w1"))
	start("quits", "", `touch quits.calm; trap "exit 3" 41`)
	d.eventually(`"checkpoint_unix_ms":`, onHost("lock1", "lockctl locks --json quits"))
	d.expect(0, "status 3, without a last checkpoint.* loses "+cost+"quits", onHost("lock1", "lockctl drain w1 --move --keep-unsaved --wait >/run/second 2>&1; cat /run/second"))
	d.expect(0, "Is saved, .*: recovers", "cat /run/second")
	d.expect(1, "^$", "cd /run/ann; grep -l 'gets SIGTERM' *.log")
}

// The job is saved between a close and a rename, and continues from there after its next step. Later, it meets an upgrade.
func TestJobNamesTheFilesThatSpoilItsCheckpoint(t *testing.T) {
	d := newUserHosts(t, "w1")
	if d == nil {
		return
	}
	job := "lockersh --lock job --checkpoint ckpt --checkpoint-every 5m -- env LD_LIBRARY_PATH=/run/lib sh -c 'touch older; echo a >part.tmp; cr_checkpoint --self unused; echo saved; " +
		untilFile("end") + "'"
	d.expect(0, "", `install -D $(ldd /bin/sh | awk '/libc\.so/ { print $3 }') /run/lib/libc.so.6`)
	d.expect(0, "", startAsAnn("w1", "first", job+" & echo $! >pid; wait $!"))
	d.eventually("(?m)^saved$", "cat /run/ann/first.log")
	d.expect(0, "", asAnn("w1", "cp -a ckpt early; kill $(cat pid)"))
	d.eventually("status 143", "cat /run/ann/first.log")
	d.expect(0, "", asAnn("w1", "rm ckpt/*.ckpt; mv early/*.ckpt ckpt; mv part.tmp a.result; echo b >part.tmp"))
	d.expect(0, "", startAsAnn("w1", "second", job))
	d.eventually(`repeats its work(?s:.*)from now on`, "cat /run/ann/second.log")

	d.expect(0, "", "cd /run/lib; cp -p libc.so.6 new; echo patched >>new; mv new libc.so.6")
	d.expect(0, "", onHost("lock1", "lockctl drain w1 --move --wait </dev/null >/run/drain 2>&1 &"))
	d.eventually(`would cost all its work, also .*needs the old version of .*/run/lib/libc`, "cat /run/drain")
	d.expect(0, "", "touch /run/ann/end")
	d.eventually("(?s)let the job finish here.*status 0\n", "cat /run/ann/second.log")
}
