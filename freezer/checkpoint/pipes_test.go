package checkpoint

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testwait"
)

// If a pipe connects a job with a process outside the job, the checkpoint is refused, and the
// job runs on. Pipes between processes of the job are allowed.
func TestPipesToOtherProcessesAreRefused(t *testing.T) {
	t.Parallel()
	c := needCRIU(t)
	for script, want := range map[string]string{
		`sleep 1000 | cat`:              `the standard input of process`,
		`mkfifo f; sleep 1000 <>f`:      ``,
		`echo a | (read x; sleep 1000)`: ``,
	} {
		for _, outside := range []bool{false, true} {
			cmd := exec.Command("sh", "-c", script)
			cmd.Dir = t.TempDir()
			if outside {
				if _, err := cmd.StdoutPipe(); err != nil {
					t.Fatal(err)
				}
			}
			j := start(t, cmd)
			// A child of the shell has its final descriptors only when it has executed its program.
			program, found := "sleep", 0
			if want != "" {
				program = "cat"
			}
			testwait.Until(t, "the job to execute "+program, func() bool {
				for _, pid := range tree(cmd.Process.Pid) {
					if procfs.Of(pid).Name() == program {
						found = pid
					}
				}
				return found != 0
			})
			// CRIU fails, for the moment, if a process such as echo ends while it stops the job.
			testwait.Until(t, "all processes of the job to sleep", func() bool {
				return !slices.ContainsFunc(tree(cmd.Process.Pid), func(pid int) bool {
					stat, err := procfs.Read(pid)
					return err != nil || stat.State != 'S'
				})
			})
			target := Tree(cmd.Process.Pid)
			if want != "" && !outside {
				target = Single(found) // one process of the pipeline
			}
			_, err := Checkpoint(t.Context(), Order{Target: target, File: cmd.Dir + "/ckpt", Signal: syscall.SIGKILL, CRIU: c})
			refused := errors.Is(err, syscall.EOPNOTSUPP) && strings.Contains(err.Error(), "is a pipe ")
			if refused != (outside || want != "") || !refused && err != nil {
				t.Errorf("%s (output to a pipe outside the job: %v): got error %v; want a refusal: %v", script, outside, err, outside || want != "")
			}
			if refused && onlyEnded(cmd.Process.Pid) {
				t.Errorf("%s: the job has ended, though its checkpoint was refused", script)
			}
			j.kill()
		}
	}
}

// delayedCRIU returns a CRIU that first writes to the job's FIFO "begin", and then waits until
// the FIFO "done" has been opened and closed. So a test can act between the two checks of pipes.
//
// Opening a FIFO blocks until another process opens its other end. To avoid a hang, this CRIU
// fails if the script or the process to save has ended, or after about 30 seconds.
func delayedCRIU(t *testing.T, j *job) *CRIU {
	t.Helper()
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("the script's output: %q", j.lines())
		}
	})
	// The function fail prints its message in the format of CRIU's log, for the error of Checkpoint.
	return wrappedCRIU(t, j, fmt.Sprintf(`{ echo >begin; read x <done; : >ready; } &
		fail() { kill $!; echo "Error (delayedCRIU:0): $1" >&2; exit 1; }
		lives() { grep -qs '^State:.[^ZX]' /proc/$1/status; }
		n=0
		until [ -e ready ]; do
			lives %d || fail "the script has ended early"
			lives %d || fail "the process to save has ended early"
			[ $((n += 1)) -le 3000 ] || fail "the script has not opened the FIFOs begin and done"
			sleep 0.01
		done
		wait`, j.pid(), j.number()))
}

// mustLive fails the test if the job's script has ended.
func (j *job) mustLive(t *testing.T) {
	t.Helper()
	if p, _ := readProcess(j.pid()); !p.lives() {
		t.Fatalf("the script has ended early; its output: %q", j.lines())
	}
}

// wrappedCRIU returns a CRIU that first runs shell commands in the job's directory. The commands
// can change CRIU's arguments with "set".
func wrappedCRIU(t *testing.T, j *job, commands string) *CRIU {
	t.Helper()
	c := *needCRIU(t)
	script := fmt.Sprintf("#!/bin/sh\ncd '%s' || exit\n%s\ncd / && exec '%s' \"$@\"\n", j.dir, commands, c.Path)
	c.Path = j.path("criu")
	// If this process wrote the file, a parallel fork could keep it open for writing (ETXTBSY).
	if out, err := exec.Command("sh", "-c", `printf %s "$1" >"$0" && chmod 700 "$0"`, c.Path, script).CombinedOutput(); err != nil {
		t.Fatalf("%s, %v", out, err)
	}
	return &c
}

// A job runs until CRIU freezes it, and may connect to an outside process at the last moment.
// Such a job is refused too, and must not get the order's signal.
func TestPipeOpenedJustBeforeTheFreezeIsRefused(t *testing.T) {
	t.Parallel()
	needCRIU(t)
	for _, sig := range []syscall.Signal{syscall.SIGKILL, syscall.SIGTERM} {
		t.Run(sig.String(), func(t *testing.T) {
			t.Parallel()
			// With "echo >done", CRIU could freeze the shell while its output is redirected.
			j := startScript(t, `mkfifo begin done never f; sleep 1000 <>f &
				setsid sh -c 'echo $$; read x <begin; exec >f 3>done; exec 3>&-; read x <never' & wait`)
			_, err := Checkpoint(t.Context(), Order{Target: Tree(j.number()), File: j.path("ckpt"), Signal: sig, CRIU: delayedCRIU(t, j)})
			if !errors.Is(err, ErrPipe) || !strings.Contains(err.Error(), "the standard output of process") {
				t.Errorf("got error %v, want a refusal because of the standard output", err)
			}
			if ended, saved := onlyEnded(j.number()), fileExists(j.path("ckpt")); ended || saved {
				t.Errorf("the job has ended: %v, there is a file: %v; want neither", ended, saved)
			}
		})
	}
}

// The job and the outside processes still run after the first check of pipes. A shell may begin
// a redirection, or a batch system may end a reader. The job must be saved all the same, and
// each pipe must be recorded as the stream that it was at the first check.
func TestPipesKeepTheirStreamsDuringTheSave(t *testing.T) {
	t.Parallel()
	needCRIU(t)
	for _, c := range []struct {
		name        string
		outside     string // a command of the job's parent
		redirection string // in effect when the job is frozen
		closedInput bool
	}{
		{name: "nothing changes"},
		{name: "reader of the output ends", outside: "kill $reader; wait $reader"},
		{name: "other writer of descriptor 3 ends", outside: "kill $writer; wait $writer"},
		{name: "input is redirected", redirection: "</dev/null"},
		{name: "output is redirected to a file", redirection: ">file"},
		{name: "output is redirected to the error output", redirection: ">&2"},
		{name: "input is closed", closedInput: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			body := `{ exec 4>done; exec 4>&-; exec 4<never; } ` + c.redirection
			if c.closedInput {
				body = "exec </dev/null; " + body
			}
			j := startScript(t, `mkfifo begin go done never 0.fifo 1.fifo 2.fifo 3.fifo
				sleep 1000 >0.fifo & sleep 1000 <1.fifo & reader=$!
				sleep 1000 <2.fifo & sleep 1000 <3.fifo & sleep 1000 >3.fifo & writer=$!
				setsid sh -c 'echo $$; exec 3>3.fifo <0.fifo >1.fifo 2>2.fifo; exec 4<go; exec 4<&-; `+body+`' &
				read x <begin; `+c.outside+`
				: >go; wait`)
			j.await(t, "all processes to open their FIFOs", func() bool {
				j.mustLive(t)
				sleepers := slices.DeleteFunc(tree(j.pid()), func(pid int) bool { return procfs.Of(pid).Name() != "sleep" })
				stderr, _ := os.Readlink(fmt.Sprintf("/proc/%d/fd/2", j.number()))
				return len(sleepers) == 5 && strings.HasSuffix(stderr, "2.fifo")
			})
			var want []Stream
			for fd := range streamNames {
				var st syscall.Stat_t
				if err := syscall.Stat(j.path(fmt.Sprintf("%d.fifo", fd)), &st); err != nil {
					t.Fatal(err)
				}
				if fd > 0 || !c.closedInput {
					want = append(want, Stream{FD: fd, Pipe: uint32(st.Ino)})
				}
			}
			r, err := Checkpoint(t.Context(), Order{Target: Tree(j.number()), File: j.path("ckpt"), Signal: syscall.SIGKILL, Reconnect: true, CRIU: delayedCRIU(t, j)})
			if err != nil {
				t.Fatal(err)
			}
			if got, broken := r.Manifest.Streams, r.Manifest.risks.pipes; !slices.Equal(got, want) || !slices.Equal(broken, []int{3}) {
				t.Errorf("got the streams %v and the broken descriptors %v; want %v and [3]", got, broken, want)
			}
		})
	}
}

// Above descriptor 2, a pipe is refused if it probably carries the job's data. The other pipes
// to outside processes are only reported. In each script, only the process of the shell
// function job (or of the command below wrapped) is checked.
func TestPipesAtOtherDescriptors(t *testing.T) {
	testenv.Need(t, testenv.MountIDs)
	t.Parallel()
	const prelude = `mkfifo f; job() { exec sh -c 'echo $$; exec sleep 1000'; }; ` +
		`wrapped() { cp /bin/sh lockersh; exec ./lockersh -c 'sh -c "echo \$\$; exec sleep 1000" & sleep 1000'; }; `
	for _, c := range []struct {
		name, script, refusal string
		broken                []int
	}{
		{name: "reads a pipe", script: `sleep 1000 | job 3<&0 </dev/null`, refusal: "is a pipe from"},
		{name: "reads a FIFO", script: `sleep 1000 >f & job 3<f`, refusal: "is a pipe from"},
		{name: "reads a FIFO of its shell", script: `sleep 1000 >f & exec 3<f; job & wait`, refusal: "is a pipe from"},
		{name: "is fed by its shell", script: `exec 4<>f; sleep 1000 & (exec 3<f 4<&-; job) & wait`, refusal: "is a pipe from"},
		{name: "writes a FIFO", script: `sleep 1000 <f & job 3>f`, refusal: "is a pipe to"},
		{name: "writes a FIFO under lockersh", script: `sleep 1000 <f & wrapped 3>f`, refusal: "is a pipe to"},
		{name: "is fed by the parent of lockersh", script: `(exec 3<f; wrapped) & exec 4>f; wait`, refusal: "is a pipe from"},
		{name: "writer has ended", script: `echo a >f & exec 3<f; wait; job`},
		{name: "jobserver", script: `exec 3<>f; job & wait`, broken: []int{3}},
		{name: "leaked write end", script: `exec 4>&1; job 3>&1 >&4 | sleep 1000`, broken: []int{3}},
		{name: "leaked control pipe", script: `(exec 3<f; job & wait) & exec 4>f; wait`, broken: []int{3}},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			j := startScript(t, prelude+c.script)
			// The outside processes may still be opening and closing their descriptors.
			var broken []int
			var err error
			testwait.Until(t, "the expected result", func() bool {
				j.mustLive(t)
				all, e := readTable()
				if e != nil {
					t.Fatal(e)
				}
				var pipes []*outerPipe
				pipes, err = checkPipes(all, []process{all[j.number()]}, true, nil)
				_, broken = splitPipes(pipes)
				if c.refusal == "" {
					return err == nil && slices.Equal(broken, c.broken)
				}
				return errors.Is(err, syscall.EOPNOTSUPP) && strings.Contains(err.Error(), fmt.Sprintf("descriptor 3 of process %d %s", j.number(), c.refusal))
			}, func() string { return fmt.Sprintf("got the broken descriptors %v, error %v", broken, err) })
		})
	}
}

// Restart marks its process before it reads the file, and removes the mark at its end. The test
// is not parallel, because other restarts would mark this process too.
func TestRestartMarksItsProcessAsRestoring(t *testing.T) {
	marked := false
	probe := readerFunc(func([]byte) (int, error) {
		marked = isRestoring(os.Getpid())
		return 0, io.EOF
	})
	if _, err := Restart(t.Context(), Plan{Reader: probe, CRIU: needCRIU(t)}); !errors.Is(err, ErrDamaged) {
		t.Fatalf("got error %v, want %v", err, ErrDamaged)
	}
	if after := isRestoring(os.Getpid()); !marked || after {
		t.Errorf("marked during the restart: %v, after it: %v; want true, false", marked, after)
	}
}

type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(p []byte) (int, error) { return f(p) }

// A cr_restart that is still restoring its job cannot be checkpointed. The old file stays.
func TestRestartingJobIsNotCheckpointed(t *testing.T) {
	t.Parallel()
	c := needCRIU(t)
	sleep, err := exec.LookPath("sleep")
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	// A process named cr_restart counts as restoring until it has called Job.Mark. So a copy of
	// sleep with that name is enough for this test.
	if out, err := exec.Command("cp", sleep, dir+"/cr_restart").CombinedOutput(); err != nil {
		t.Fatalf("%s, %v", out, err)
	}
	cmd := exec.Command(dir+"/cr_restart", "1000")
	start(t, cmd)
	if err := os.WriteFile(dir+"/ckpt", []byte("good"), 0o600); err != nil {
		t.Fatal(err)
	}
	_, err = Checkpoint(t.Context(), Order{Target: Tree(cmd.Process.Pid), File: dir + "/ckpt", Signal: syscall.SIGKILL, CRIU: c})
	if !errors.Is(err, syscall.EAGAIN) || !strings.Contains(err.Error(), "still restoring a job: try again") {
		t.Errorf("got error %v, want %v and the advice to try again", err, syscall.EAGAIN)
	}
	if text, err := os.ReadFile(dir + "/ckpt"); err != nil || string(text) != "good" || onlyEnded(cmd.Process.Pid) {
		t.Errorf("got the file %q, error %v; want the old file and a process that runs on", text, err)
	}
}
