package systest

import (
	"testing"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

// Five jobs meet three events each, in the directories KIND.EVENT. All are saved on w1 in their first step. Then they move to w3,
// or w2 dies after it has continued them to their second step, or during their restore.
func TestJobThatIsSavedOnlyForMovesNeverMeetsNewerFiles(t *testing.T) {
	testenv.NeedProgram(t, "python3")
	testenv.NeedProgram(t, "make")
	d := newUserHosts(t, "w1 w2 w3")
	if d == nil {
		return
	}
	each := func(host, events, script string) string {
		return asAnn(host, "for kind in parts append sqlite make input; do for event in "+events+
			"; do job=$kind.$event; mkdir -p ~/$job; cd ~/$job; "+script+"\ndone; done; echo all done")
	}
	await := func(events, script string) { d.eventually("all done", each("w3", events, script)) }
	const (
		all    = "move after during"
		submit = `(set +e; lockersh --lock $job --checkpoint ~/ckpt -- sh ../job.sh $kind & echo $! >lockersh.pid; wait $!; echo "status $?") >>~/$job.$(uname -n).log 2>&1 &`
		queued = "lockctl locks --json $job | grep -q ticket"
	)
	// CRIU's last hook calls flock, and this one keeps the restore from ending.
	d.expect(0, "", `install -m 644 testdata/moves/job.sh /run/ann; cd /run/ann; cp $(command -v flock) flock.real
		printf '#!/bin/sh\n[ "$CRTOOLS_SCRIPT_ACTION" != post-restore ] || [ ! -e /run/ann/hang ] || sleep 600\nexec /run/ann/flock.real "$@"\n' >flock; chmod 755 flock*`)
	d.expect(0, "", onHost("w2", "mount --bind /run/ann/flock $(command -v flock)"))

	d.expect(0, "", each("w1", all, submit))
	await(all, "test -e at.1")
	d.expect(0, "", each("w3", "move", submit))
	d.expect(0, "", each("w2", "after", submit))
	await("move after", queued)
	d.expect(0, "", onHost("lock1", "lockctl drain w1 --move --wait 2>/run/drain"))
	d.expect(0, "^15\n$", `grep -cE 'continued on w3: \w+.move|continued on w2: \w+.after|no other host waits for it: \w+.during' /run/drain`)

	d.expect(0, "", each("w3", "move after", "touch go.1"))
	await("move after", "test -e at.2")
	d.expect(0, "", each("w2", "during", "touch ~/hang go.1; "+submit))
	await("during", "test -e ~/ckpt/$kind%2Eduring.*.1.ran")
	d.expect(0, "", each("w3", "after during", submit))
	d.expect(0, "", "ip link set w2 down; kill -KILL $(cat /run/hosts/w2/pid)")
	await("after during", "grep -q 'starts from the beginning' ~/$job.w3.log")
	d.expect(0, "", each("w3", "move", "kill -40 $(cat lockersh.pid)"))
	await("move", "grep -q 'the job can be saved' ~/$job.w3.log")
	d.expect(1, "^$", `cd /run/ann; ls ckpt | grep '\.ckpt'; grep -l repeats *.log`)
	d.expect(0, "", each("w3", all, "touch go.2 go.3"))
	await(all, "grep -q 'status 0' ~/$job.w3.log")

	// The same commands without checkpoints: undisturbed, or killed at the same point and started again.
	for event, death := range map[string]string{"move": "never", "after": "2", "during": "1"} {
		d.expect(0, "all done", each("w3", event, "mkdir plain; cd plain; touch go.1 go.2 go.3 die."+death+
			"; setsid -w sh ~/job.sh $kind || { rm die.*; sh ~/job.sh $kind; }; diff result ../result"))
	}
	d.expect(1, "^$", `ls /run/ann/ckpt | grep -v '\.done'`)
}

// A job whose log is not opened for appending is refused, moves, and is then killed.
func TestRefusalFailsTheDrainAndARepetitionIsSaid(t *testing.T) {
	d := newUserHosts(t, "w1 w2")
	if d == nil {
		return
	}
	line := func(every string) string {
		return "lockersh --lock job --checkpoint ckpt --checkpoint-every " + every + " -- sh -c 'cr_checkpoint --self unused; exec 3>out; echo head >&3; echo begun; " +
			untilFile("go") + "; echo further; cat rest >&3; " + untilFile("end") + "'"
	}
	d.expect(0, "", startAsAnn("w1", "first", line("1h")+" >shared.log 2>&1"))
	d.eventually("begun", "cat /run/ann/shared.log")
	d.expect(0, "", onHost("w2", "cd /run/ann; install -o 4711 /dev/null other; mount --bind other out"))
	d.expect(0, "", startAsAnn("w2", "refused", line("0")))
	d.eventually(`"ticket"`, onHost("lock1", "lockctl locks --json job"))
	for range 2 { // a script may try again
		d.expect(1, "w2 has refused it with status 71: job", onHost("lock1", "lockctl drain w1 --move --wait"))
	}
	d.expect(0, "", startAsAnn("w2", "final", line("1h"))) // the older checkpoint has no such file
	d.eventually("has shrunk[^;]*; to start the job anew.*\nstatus 71\n", "cat /run/ann/final.log")

	d.expect(0, "", onHost("w2", "cd /run/ann; umount out; echo a long tail >rest; chmod 644 rest; touch go"))
	d.expect(0, "", startAsAnn("w2", "moved", line("1h")+" & echo $! >pid; wait $!"))
	d.eventually("long tail", "cat /run/ann/out")
	d.expect(0, "(?s)begun\n.*checkpoint is kept.*\nfurther\n", "cat /run/ann/shared.log")
	d.expect(0, "", asAnn("w2", "kill -KILL $(cat pid)"))
	d.eventually(`"holds": \[\]`, onHost("lock1", "lockctl locks --json job"))
	d.expect(1, "^$", asAnn("w2", "lockctl runs job | cat - moved.log | grep repeat"))

	d.expect(0, "", onHost("lock1", "echo short >/run/ann/rest; lockctl resume --node w1"))
	d.eventually("running, repeated work", asAnn("w2", "lockctl runs job"))
	d.expect(0, "", "touch /run/ann/end")
	d.eventually("^status 0\nhead\nshort\n$", "cd /run/ann; cat first.log out")
	d.eventually("(?s) 0, repeated work.*exit 0, repeated work", asAnn("w2", "lockctl runs job; lockctl history job"))
	d.expect(0, "(?s)begun\n.*further\n.*shared.log may have lines of both runs", "cat /run/ann/shared.log")
}

// The long job adds 1 to a file, and is saved between its read and its write. A short job that adds 10 has waited longer than its next host.
func TestNoJobRunsInTheMiddleOfASavedOneUnasked(t *testing.T) {
	d := newUserHosts(t, "w1 w2")
	if d == nil {
		return
	}
	long := "lockersh --lock sum --checkpoint ckpt -- sh -c 'n=$(cat sum); touch begun; " + untilFile("end") + "; echo $((n + 1)) >sum'"
	const short = "lockersh --lock sum -- sh -c 'echo $(($(cat sum) + 10)) >sum'"
	begin := func(host, name string) {
		d.expect(0, "", asAnn(host, "rm -f begun end; echo 100 >sum"))
		d.expect(0, "", startAsAnn(host, name, long+" & echo $! >pid; wait $!"))
		d.eventually("begun", "ls /run/ann")
	}

	begin("w1", "one")
	d.expect(0, "", startAsAnn("w2", "short", short))
	d.eventually("\n1 ", asAnn("w2", "lockctl why sum"))
	d.expect(0, "", startAsAnn("w2", "two", long))
	d.eventually("\n2 ", asAnn("w2", "lockctl why sum"))
	d.expect(1, "^$", asAnn("w2", "lockctl why sum | grep 'continues a job'")) // nothing is saved yet
	d.expect(0, "continued on w2: sum", onHost("lock1", "lockctl drain w1 --move --wait; lockctl resume --node w1"))
	d.expect(0, "", "touch /run/ann/end")
	d.eventually("^status 0\n111\n$", "cd /run/ann; cat short.log sum")
	d.eventually("status 0", "cat /run/ann/one.log")
	d.expect(1, "^$", asAnn("w2", "lockctl runs sum | cat - two.log | grep -E 'another job|continued after|anew'"))

	// A save at SIGTERM gives precedence too. During a grant stop, the queue shows it.
	for _, name := range []string{"free", "stopped"} {
		begin("w1", name)
		d.expect(0, "", startAsAnn("w2", name+"-short", short))
		d.eventually("\n1 ", asAnn("w2", "lockctl why sum"))
		d.expect(0, "", startAsAnn("w2", name+"-next", long))
		d.eventually("\n2 ", asAnn("w2", "lockctl why sum"))
		if name == "stopped" {
			d.expect(0, "", onHost("lock1", "lockctl pause sum"))
		}
		d.expect(0, "", asAnn("w1", "kill $(cat pid)"))
		d.eventually("status 143", "cat /run/ann/"+name+".log")
		if name == "stopped" {
			d.eventually("\n1 .*continues a job.*\n2 ", asAnn("w2", "lockctl why sum"))
			d.expect(0, "", onHost("lock1", "lockctl resume sum"))
		}
		d.expect(0, "", "touch /run/ann/end")
		d.eventually("status 0\n111\n$", "cd /run/ann; cat "+name+"-short.log sum")
	}

	// Without a waiting host, another job gets the lock. The refusal outlasts the cluster's memory of that job.
	for _, choice := range []struct{ name, calls, advice, sum string }{{"anew", "12", "ckpt", "111"}, {"continue", "2", "between", "101"}} {
		begin("w1", choice.name)
		d.expect(0, "", asAnn("w1", "kill $(cat pid)"))
		d.eventually("status 143", "cat /run/ann/"+choice.name+".log")
		d.expect(0, "", asAnn("w2", short))
		d.expect(0, "^(71\n){"+choice.calls+"}110\n$", asAnn("w2", "touch end; for i in $(seq "+choice.calls+"); do "+long+" >>refused 2>&1 || echo $?; done; cat sum"))
		d.expect(0, `^lockersh: sum: another job, w2_\d+_ann, has had the lock since.*\n$`, "tail -n 1 /run/ann/refused")
		d.expect(1, "sum", asAnn("w2", "lockctl jobs --check sum"))
		advice := `$(tail -n 1 refused | grep -o 'rm [^;]*\.` + choice.advice + `')`
		d.expect(0, "^"+choice.sum+"\n$", asAnn("w2", `eval "`+advice+`"; `+long+" >>chosen 2>&1; cat sum"))
	}
	d.eventually(`(?s) 0, continued after w2_\d+_ann`, asAnn("w2", "lockctl history sum"))

	// A killed job with regular checkpoints is refused too, also after a hold that is no command.
	loud := "lockersh --lock loud --checkpoint ckpt --checkpoint-every 1 -- sh -c 'echo $$ >pid; " + untilFile("last") + "'"
	d.expect(0, "", startAsAnn("w1", "loud", loud))
	d.eventually(`loud.*\.ckpt`, "ls /run/ann/ckpt")
	d.expect(0, "", asAnn("w1", "kill -KILL $(cat pid)"))
	d.eventually("status 137", "cat /run/ann/loud.log")
	d.expect(0, "", asAnn("w1", "touch last; lockersh --lock loud --for $$; lockersh --lock loud --for $$ --release"))
	d.expect(0, "", startAsAnn("w1", "late", loud))
	d.eventually("another job.*\nstatus 71", "cat /run/ann/late.log")

	begin("w1", "five")
	d.expect(0, "", asAnn("w1", "kill -KILL $(cat pid)"))
	d.expect(0, "", startAsAnn("w2", "six", long))
	d.eventually("running, started anew", asAnn("w2", "lockctl runs sum"))
	d.expect(0, "", "touch /run/ann/end")
	d.eventually(" 0, started anew", asAnn("w2", "lockctl runs sum"))
}
