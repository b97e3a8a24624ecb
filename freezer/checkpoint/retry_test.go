package checkpoint

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"
)

// stuckJob sleeps in the kernel until a writer opens the FIFO "wake", and then counts. CRIU
// cannot stop it during this sleep: posix_spawn(3) waits as vfork(2) does, and the child waits
// for the FIFO.
const stuckJob = `import itertools, os, time
os.mkfifo("wake")
print(0, flush=True)
os.posix_spawn("/bin/true", ["true"], {}, file_actions=[(os.POSIX_SPAWN_OPEN, 0, "wake", os.O_RDONLY, 0)])
os.wait()
for n in itertools.count(1):
    print(n, flush=True)
    time.sleep(0.005)`

// A slow disk can keep a process in the kernel for longer than one attempt to stop it.
func TestJobThatIsSlowToStop(t *testing.T) {
	t.Parallel()
	needCRIU(t)
	if _, err := exec.LookPath("python3"); err != nil {
		if os.Getenv("LOCKERD_REQUIRE_INTERPRETERS") != "" {
			t.Fatal(err)
		}
		t.Skip(err)
	}
	const never = 1000 // more than the number of attempts
	for _, c := range []struct {
		name     string
		wakesAt  int // the attempt before which the job wakes up
		timeout  time.Duration
		attempts int // the number of attempts of a failing save; 0 if the save succeeds
	}{
		{name: "is saved when it wakes up", wakesAt: 3},
		{name: "runs on after the last attempt", wakesAt: never, attempts: stopAttempts},
		{name: "gets one attempt with a timeout", wakesAt: never, timeout: time.Second, attempts: 1},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			j := startJob(t, exec.Command("python3", "-c", stuckJob))
			j.await(t, "the job's child", func() bool { return len(tree(j.pid())) == 2 })
			criu := wrappedCRIU(t, j, fmt.Sprintf(`echo >>attempts
				if [ $(wc -l <attempts) -lt %d ]; then set -- "$@" --timeout 1
				else timeout 60 sh -c 'until grep -qx 1 out; do sleep 0.01; done' 7<>wake || exit; fi`, c.wakesAt))
			if c.attempts == 0 {
				file, _ := j.save(t, func(o *Order) { o.CRIU = criu })
				restart(t, Plan{File: file})
				j.awaitProgress(t)
				return
			}
			_, err := Checkpoint(t.Context(), Order{Target: Tree(j.pid()), File: j.path("ckpt"), Signal: syscall.SIGKILL, Timeout: c.timeout, CRIU: criu})
			if !errors.Is(err, syscall.ETIMEDOUT) || !strings.Contains(err.Error(), "did not stop in time") {
				t.Fatalf("got error %v, want a timeout", err)
			}
			if lines, _ := os.ReadFile(j.path("attempts")); len(lines) != c.attempts {
				t.Errorf("got %d attempts, want %d", len(lines), c.attempts)
			}
			checkNoPrivateDirs(t, j.dir)
			wake, err := os.OpenFile(j.path("wake"), os.O_RDWR, 0) // this mode does not wait for a reader: fifo(7)
			if err != nil {
				t.Fatal(err)
			}
			defer wake.Close()
			j.awaitProgress(t)
		})
	}
}

// An attempt is repeated only after CRIU's timeout, and only for the same process.
func TestRetryEndsEarly(t *testing.T) {
	t.Parallel()
	timeout := (&criuLog{errors: []string{"Timeout reached. Try to interrupt: 0"}}).toError()
	for name, attempt := range map[string]func(j *job, cancel func()) error{
		"cancelled":             func(_ *job, cancel func()) error { cancel(); return timeout },
		"the job has ended":     func(j *job, _ func()) error { j.kill(); return timeout },
		"timeout of the writer": func(*job, func()) error { return classify(syscall.ETIMEDOUT, "write") },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			j := startScript(t, "echo 1; exec sleep 1000")
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			o, attempts := Order{Target: Tree(j.pid())}, 0
			_, err := o.retry(ctx, func() (*Report, error) {
				attempts++
				return nil, attempt(j, cancel)
			})
			if err == nil || attempts != 1 || errors.Is(err, context.Canceled) != (ctx.Err() != nil) {
				t.Errorf("got error %v after %d attempts, want the cause after one", err, attempts)
			}
		})
	}
}
