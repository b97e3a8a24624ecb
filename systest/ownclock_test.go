package systest

import (
	"fmt"
	"strconv"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

// obedient is a job that runs the commands in the file "order", and notes its clock after each look.
// It has a file of /sys open, and a zombie.
const obedient = `import os, signal, subprocess, threading, time
signal.signal(signal.SIGUSR1, lambda *_: print("got USR1", flush=True))
threading.Thread(target=time.sleep, args=[86400], daemon=True).start()
online, zombie = open("/sys/devices/system/cpu/online"), subprocess.Popen(["sh", "-c", "exit 3"])
os.waitid(os.P_PID, zombie.pid, os.WEXITED | os.WNOWAIT)
print(os.getpid(), file=open("pid", "w"), flush=True)
while True:
    if os.path.exists("order"):
        os.rename("order", "taken")
        exec(open("taken").read())
    with open("clocks", "a") as f: print(int(time.monotonic()), int(time.clock_gettime(time.CLOCK_BOOTTIME)), file=f)
    time.sleep(0.1)
`

const obedientJob = "lockersh --lock job --checkpoint ckpt --checkpoint-every 5m -- python3 -u obedient.py"

// newObedientJob returns the hosts w1 and w2, and the job's checkpoint from w1. w2 has been up a month longer.
func newObedientJob(t *testing.T) *desk {
	testenv.NeedProgram(t, "python3")
	d := newUserHosts(t, "w1 w2", fmt.Sprint("UPTIMES=0 ", month))
	if d != nil {
		d.expect(0, "", "cat >/run/ann/obedient.py <<'END'\n"+obedient+"END\nchmod 644 /run/ann/obedient.py")
		d.expect(0, "", asAnn("w1", obedientJob+" >>job.log 2>&1 & until [ -s clocks ]; do sleep 0.05; done; kill $!; wait"))
	}
	return d
}

// continueObedient continues the job on a host. The file NAME.pid gets the pid of its lockersh.
func (d *desk) continueObedient(host, name string) {
	d.t.Helper()
	d.expect(0, "", startAsAnn(host, name, obedientJob+" & echo $! >"+name+".pid; wait $!"))
	d.eventually("continues from its checkpoint", "cat /run/ann/"+name+".log")
}

func (d *desk) order(python string) {
	d.t.Helper()
	d.expect(0, "", "cd /run/ann; cat >next <<'END'\n"+python+"\nEND\nchmod 644 next; mv next order")
}

// takePid starts a process on w2 that has the job's pid.
func (d *desk) takePid() {
	d.expect(0, "", onHost("w2", `last=/proc/sys/kernel/ns_last_pid; read -r pid </run/ann/pid
		until [ -e /proc/$pid ]; do echo $((pid - 1)) >$last; sleep 600 >/dev/null 2>&1 & done; echo 20000 >$last`))
}

// forbidNamespaces covers a part of the host's /proc, as a container does. Users can then mount no other.
func (d *desk) forbidNamespaces(host string) {
	d.expect(0, "", onHost(host, "mount --bind /etc/passwd /proc/version"))
}

func TestContinuedJobKeepsItsClockAndPids(t *testing.T) {
	d := newObedientJob(t)
	if d == nil {
		return
	}
	const log = "cat /run/ann/job.log"
	d.expect(0, "clock .* ok .*namespaces of its own", asAnn("w2", "lockctl doctor checkpoint"))
	d.takePid()
	d.expect(0, "", onHost("w2", "mount -t tmpfs none /sys/devices/system/cpu"))
	d.continueObedient("w2", "second")

	d.order(`print("is", os.getpid() == int(open("pid").read()), os.getuid(), zombie.wait(), repr(online.read()))
os.system("grep -cE '^Cap(Inh|Prm|Eff|Amb):.0+$' /proc/$PPID/status; stat -c 'root is %u' /; echo fence $LOCKER_FENCE $(cat $LOCKERSH_FENCE_FILE)")`)
	d.eventually(`is True 4711 3 ''\n4\nroot is 65534\nfence \d+ \d+\n`, log)
	d.expect(0, "", `awk '$1 == "fence" { exit $3 <= $2 }' /run/ann/job.log`)
	d.order(`os.system("""test $(lockersh --lock job --reentrant --try printenv LOCKER_FENCE) = $(cat $LOCKERSH_FENCE_FILE); echo reentrant $?
lockersh --lock other -- lockersh --lock job --reentrant --try true; echo nested $?""")`)
	d.eventually("reentrant 0\nnested 0\n", log)
	d.expect(0, "", asAnn("w2", "kill -USR1 $(cat second.pid)"))
	d.eventually("got USR1", log)
	d.order(`print("answer", subprocess.call(["cr_checkpoint", "--self", "own.ckpt"]))`)
	d.eventually("answer 0\n", log)

	// CRIU cannot save all memory here. The job is told why, and runs on.
	d.order(`import mmap, multiprocessing
def save(): print("answer", subprocess.call(["cr_checkpoint", "--self", "own.ckpt"]))
lock = multiprocessing.Lock(); save(); del lock
fd = os.memfd_create("frames"); os.ftruncate(fd, 1)
with mmap.mmap(fd, 1): save()
save()`)
	d.eventually(`multiprocessing.*\nanswer [1-9].*\n.*memfd "frames".*\nanswer [1-9].*\nanswer 0\n`, log)

	// The job pauses while its host is cut off.
	d.expect(0, "", "ip link set w2 down")
	const state = "ps -o stat= -C python3"
	d.eventually("^[tT]", onHost("w2", state))
	d.expect(0, "^0\n$", onHost("lock1", `lockctl locks --json job >locks; grep -c '"pin' locks || true`)) // its lock could fail over
	d.expect(0, "", "ip link set w2 up")
	d.eventually("^[RS]", onHost("w2", state))

	// A checkpoint from inside the namespaces continues too, and so does a process that was born there.
	d.order(`child = subprocess.Popen(["sleep", "600"]); print("has a child")`)
	d.eventually("has a child", log)
	d.expect(0, "", asAnn("w2", "kill $(cat second.pid)"))
	d.eventually("status 143\n", "cat /run/ann/second.log")
	d.continueObedient("w1", "third")
	d.order(`print("the child has status", child.poll()); os.kill(os.getpid(), signal.SIGHUP)`)
	d.eventually("status 129\n", "cat /run/ann/third.log")
	d.expect(0, "the child has status None", log)

	// The job does not outlive a killed lockersh.
	d.continueObedient("w1", "fourth")
	d.expect(0, "", asAnn("w1", "kill -KILL $(cat fourth.pid)"))
	d.eventually("^$", onHost("w1", "ps -o args= -u 4711 || true"))

	// A daemon that the finished job leaves behind goes on.
	d.continueObedient("w1", "last")
	d.order(`child.kill(); subprocess.Popen("until [ -e go ]; do sleep 0.05; done; echo left behind", shell=True, start_new_session=True); exit(7)`)
	d.eventually("job.done", "ls /run/ann/ckpt")
	d.expect(0, "", "touch /run/ann/go")
	d.eventually("left behind", log)
	d.eventually("status 7\n", "cat /run/ann/last.log")
	d.eventually("^$", onHost("w1", "ps -o args= -u 4711 || true"))

	d.expect(1, "^$", "grep clock /run/ann/*.log")
	var before [2]int
	for line := range strings.Lines(annsFile("clocks")) {
		for i, word := range strings.Fields(line) {
			now := must1(strconv.Atoi(word))(t)
			if before[i] != 0 && max(now-before[i], before[i]-now) > 600 { // a restore repeats the time since its checkpoint
				t.Fatalf("a clock of the job has jumped from %d to %d", before[i], now)
			}
			before[i] = now
		}
	}
}

func TestContinuedJobKeepsSetuidProgramsOrSaysSo(t *testing.T) {
	d := newObedientJob(t)
	if d == nil {
		return
	}
	const order = `print("runs as", subprocess.getoutput("./id -u"))`
	d.expect(0, "", "install -o 4712 -m 4755 $(command -v id) /run/ann/id")
	d.expect(0, "", startAsAnn("w2", "with", strings.Replace(obedientJob, " -- ", " --checkpoint-setuid -- ", 1)+" & echo $! >with.pid; wait $!"))
	d.eventually("clock has jumped ahead.*--checkpoint-setuid", "cat /run/ann/with.log")
	d.order(order)
	d.eventually("runs as 4712", "cat /run/ann/job.log")
	d.expect(0, "", asAnn("w2", "kill $(cat with.pid)"))
	d.eventually("status 143\n", "cat /run/ann/with.log")

	d.continueObedient("w2", "without")
	d.eventually("sudo .* gain no rights.*--checkpoint-setuid", "cat /run/ann/without.log")
	d.order(order + "; exit()")
	d.eventually("runs as 4711", "cat /run/ann/job.log")
}

func TestJobWithoutNamespacesIsWarnedOfItsClock(t *testing.T) {
	d := newObedientJob(t)
	if d == nil {
		return
	}
	for _, move := range []struct{ host, jump string }{{"w2", "jumped ahead"}, {"w1", "gone back"}} {
		d.forbidNamespaces(move.host)
		d.expect(0, "clock .* limited .*mount a new /proc", asAnn(move.host, "lockctl doctor checkpoint"))
		d.continueObedient(move.host, move.host)
		warning := "monotonic clock has " + move.jump + " by 7[12].*mount a new /proc"
		d.eventually(warning, "cat /run/ann/"+move.host+".log")
		d.order(`print("saved on", os.uname().nodename, subprocess.call(["cr_checkpoint", "--self", "own.ckpt"]))`)
		d.eventually("saved on "+move.host+" 0", "cat /run/ann/job.log")
		d.eventually("warns: .*"+warning, onHost("lock1", "lockctl why job"))
		d.expect(0, "", asAnn(move.host, "kill $(cat "+move.host+".pid)"))
		d.eventually("status 143\n", "cat /run/ann/"+move.host+".log")
	}
}

// The job maps a file from an overlay of two file systems, as all programs do on a diskless host. Another job only reads it.
func TestJobOnAnOverlayMovesAgainAndAgain(t *testing.T) {
	testenv.NeedProgram(t, "python3")
	d := newUserHosts(t, "w1")
	if d == nil {
		return
	}
	d.expect(0, "", onHost("w1", `cd /tmp; mkdir lower upper work opt; mount -t tmpfs lower lower; echo data >lower/data; chmod -R a+rX lower upper
		mount -t overlay -o lowerdir=lower,upperdir=upper,workdir=work,xino=off opt opt`))
	for job, use := range map[string]string{"maps": "mmap.mmap(f.fileno(), 0, mmap.MAP_PRIVATE)", "reads": "f.read(1)"} {
		line := "lockersh --lock " + job + " --checkpoint ckpt -- python3 -c 'import mmap, time; f = open(\"/tmp/opt/data\"); kept = " + use +
			"; print(\"begun\", flush=True); time.sleep(600)' & echo $! >pid; wait $!"
		for i, sign := range []string{"begun", "continues from", "continues from"} {
			name := fmt.Sprint(job, i)
			d.expect(0, "", startAsAnn("w1", name, line))
			d.eventually(sign, "cat /run/ann/"+name+".log")
			d.expect(0, "", asAnn("w1", "kill $(cat pid)"))
			d.eventually("status 143\n", "cat /run/ann/"+name+".log")
		}
	}
	d.expect(0, "^reads1.log\nreads2.log\n$", "cd /run/ann; grep -l 'without a checkpoint\\|from now on' *.log")
}
