package systest

import (
	"os"
	"strings"
	"syscall"
	"testing"
)

// A checkpoint cannot contain the pipe of --log, so a job with checkpoints gets the file of an outer call.
func TestAJobInsideALoggedOneCanBeSaved(t *testing.T) {
	needCRIU(t)
	t.Parallel()
	if !inside(t, syscall.CLONE_NEWPID|syscall.CLONE_NEWNS|syscall.CLONE_NEWNET|syscall.CLONE_NEWUTS) {
		return
	}
	j := newJobs(t)
	n := j.farm.Nodes[0]
	// Python closes the anchor of the outer job, which cannot be saved either.
	const outer = `import subprocess, sys; print("before", flush=True); sys.exit(subprocess.call(sys.argv[1:]))`
	j.mustRun(n, lockersh, "--lock", "outer", "--log", "log", "--", "python3", "-c", outer,
		lockersh, "--lock", "inner", "--checkpointable", "--", "sh", "-c", `"${0%/*}/cr_checkpoint" --self "$PWD/inner.ckpt" && echo saved`, lockersh)
	for place, text := range map[string]string{
		"the file":     string(must1(os.ReadFile(j.file("log")))(t)),
		"lockctl logs": j.mustRun(n, lockctl, "logs", "outer"),
	} {
		_, rest, _ := strings.Cut(text, "before\n")
		if !strings.Contains(rest, "\nsaved\n") {
			t.Errorf("%s lacks the output of both jobs in its order:\n%s", place, text)
		}
	}
}

func TestAProcessOfALoggedJobIsSavedAndAppendsToTheLog(t *testing.T) {
	d := newUserHosts(t, "w1")
	if d == nil {
		return
	}
	// Python closes the anchor, which cannot be saved.
	const script = `import subprocess
subprocess.call(["sh", "-c", "echo before; echo $$ >pid; until [ -e go ]; do sleep 0.05; done; echo after; echo error >&2"],
    stdin=subprocess.DEVNULL, start_new_session=True)
print("between")
`
	d.expect(0, "", "cat >/run/ann/outer.py <<'END'\n"+script+"END\nchmod 644 /run/ann/outer.py")
	d.expect(0, "", asAnn("w1", `lockersh --lock outer --log "$(printf 'caf\351')" -- python3 outer.py &
		until [ -s pid ]; do sleep 0.05; done
		cr_checkpoint -f first.ckpt $(cat pid); cr_checkpoint --kill -f job.ckpt $(cat pid); wait; touch go`))
	for _, file := range []string{"job.ckpt", "first.ckpt"} {
		d.eventually("restarted", asAnn("w1", "cr_restart "+file+" && echo restarted")) // the old pids must be free
	}
	d.expect(0, "before\n(lockersh: .*\n)*between\n(lockersh: .*\n)*after\nerror\nafter\nerror\n$", "cat /run/ann/caf*")
}
