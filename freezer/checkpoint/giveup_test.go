package checkpoint

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"golang.org/x/sys/unix"
)

// spin increments the number in the file "spun", without a pause.
func spin([]string) {
	f, err := os.Create("spun")
	if err != nil {
		panic(err)
	}
	for n := 1; ; n++ {
		if _, err := f.WriteAt(fmt.Appendf(nil, "%20d", n), 0); err != nil {
			panic(err)
		}
		if n == 1 {
			fmt.Println(n, "pid", os.Getpid())
		}
	}
}

// inSigreturn reports whether a process is in rt_sigreturn(2). This is the last system call
// that CRIU lets the process make. The call restores the registers, so the process would run if
// CRIU detached from it afterwards. See proc_pid_syscall(5).
func inSigreturn(pid int) bool {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/syscall", pid))
	return err == nil && strings.HasPrefix(string(text), fmt.Sprint(unix.SYS_RT_SIGRETURN, " "))
}

// findByInnerPID returns the candidate that has the given pid in its own pid namespace, or 0 if
// no candidate has it. See proc_pid_status(5).
func findByInnerPID(candidates []int, number int) (pid int) {
	for _, pid := range candidates {
		numbers, _ := procfs.Of(pid).Status("NSpid")
		if words := strings.Fields(numbers); len(words) > 1 && words[len(words)-1] == strconv.Itoa(number) {
			return pid
		}
	}
	return 0
}

// quickTree is like tree, but stays fast on a machine with many processes. It may miss a
// process while others end (proc_tid_children(5)).
func quickTree(root int) []int {
	pids := []int{root}
	files, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", root))
	for _, file := range files {
		text, _ := os.ReadFile(file)
		for word := range strings.FieldsSeq(string(text)) {
			if child, err := strconv.Atoi(word); err == nil {
				pids = append(pids, quickTree(child)...)
			}
		}
	}
	return pids
}

// If a restart is cancelled, the job has not run at all. This also holds at the last moment,
// when the processes are completely restored and would run if CRIU let them go.
func TestCancelledRestartNeverRunsTheJob(t *testing.T) {
	c := needCRIU(t)
	program, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	// The shell leads the job's session and process group. It is not checkpointed.
	cmd := exec.Command("/bin/sh", "-c", `"$0" & wait $!; exit`, program)
	cmd.Env = append(os.Environ(), roleVariable+"=spin", "GORACE=atexit_sleep_ms=0")
	j := startJob(t, cmd)
	file, r := j.save(t, func(o *Order) { o.Target, o.Signal = Tree(j.field("pid")), 0 })
	j.kill()
	before, err := os.ReadFile(j.path("spun"))
	if err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct {
		name string
		plan Plan
	}{
		{"in our session", Plan{}},
		{"in its own session", Plan{KeepSessions: true, KeepGroups: true}},
		{"in a pid namespace", Plan{NewPIDs: true}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			hits := 0 // restarts that were cancelled at the right moment
			end := time.Now().Add(3 * time.Minute)
			for round := 0; hits == 0 || hits < 3 && round < 30 && time.Now().Before(end); round++ {
				if hits == 0 && time.Now().After(end) {
					t.Fatalf("none of %d restarts was cancelled at the right moment", round)
				}
				p := tt.plan
				p.File, p.CRIU, p.Signal = file, c, syscall.SIGSTOP
				ctx, cancel := context.WithCancel(t.Context())
				done := make(chan error, 1)
				go func() {
					job, err := Restart(ctx, p)
					if err == nil { // cancelled too late
						job.Kill()
						_, _ = job.Wait()
					}
					cancel()
					done <- err
				}()
				pid := r.Manifest.Root
				if p.NewPIDs {
					for pid = 0; pid == 0 && ctx.Err() == nil; {
						pid = findByInnerPID(quickTree(os.Getpid()), r.Manifest.Root)
					}
				}
				hit := false
				for ctx.Err() == nil {
					if inSigreturn(pid) {
						hit = true
						cancel()
					}
				}
				err := <-done
				if err != nil && !errors.Is(err, context.Canceled) && !errors.Is(err, syscall.EINTR) {
					t.Fatal(err)
				}
				if err != nil && hit {
					hits++
				}
				for _, saved := range r.Manifest.Processes {
					reapAll([]int{saved.PID})
					if p.NewPIDs && findByInnerPID(tree(os.Getpid()), saved.PID) != 0 || !p.NewPIDs && exists(saved.PID) {
						t.Fatalf("process %d still exists", saved.PID)
					}
				}
				if after, err := os.ReadFile(j.path("spun")); err != nil || string(after) != string(before) {
					t.Fatalf("the job ran: its file has %s, want %s (%v)", after, before, err)
				}
				testwait.Until(t, "the replacement of the session leader to end", func() bool { return !exists(j.pid()) })
				checkNoPrivateDirs(t, j.dir)
			}
		})
	}
}

// CRIU starts temporary processes for zombies and for missing leaders. If one of them outlived a
// cancelled restart, it would wait for ever, and the next restart would need its pid.
func TestCancelledRestartLeavesNoTemporaryProcess(t *testing.T) {
	needCRIU(t)
	t.Run("zombie", func(t *testing.T) {
		j := startJob(t, exec.Command("/bin/sh", "-c", `sleep 600 & echo 1 pid $!; exec sleep 600`))
		zombie := j.field("pid")
		testwait.Until(t, "the parent to run a program that reaps nothing", func() bool { return procfs.Of(j.pid()).Name() == "sleep" })
		_ = syscall.Kill(zombie, syscall.SIGKILL)
		testwait.Until(t, "the child to end", func() bool { return onlyEnded(zombie) })
		cancelRestartsWhileItLives(t, j, zombie)
	})
	t.Run("missing leader of a group", func(t *testing.T) {
		j := startJob(t, exec.Command("bash", "-c", `set -m; true | sleep 600 & echo 1 pid $(jobs -p); wait`))
		leader := j.field("pid")
		testwait.Until(t, "the leader to be reaped", func() bool { return !exists(leader) })
		cancelRestartsWhileItLives(t, j, leader)
	})
}

// cancelRestartsWhileItLives saves and ends the job. Then it cancels three restarts while the
// process pid lives, and checks that the pid is free afterwards.
func cancelRestartsWhileItLives(t *testing.T, j *job, pid int) {
	file, r := j.save(t)
	plan := Plan{File: file, CRIU: needCRIU(t), Signal: syscall.SIGSTOP, KeepGroups: true, KeepSessions: true}
	for hits, end := 0, time.Now().Add(3*time.Minute); hits < 3; {
		if time.Now().After(end) {
			t.Fatalf("only %d restarts were cancelled at the right moment", hits)
		}
		ctx, cancel := context.WithCancel(t.Context())
		hit := make(chan bool)
		go func() {
			for ctx.Err() == nil && !exists(pid) {
				runtime.Gosched()
			}
			// SIGSTOP keeps the process from exiting before the cancellation takes effect.
			p, _ := readProcess(pid)
			stopped := p.lives() && syscall.Kill(pid, syscall.SIGSTOP) == nil
			cancel()
			hit <- stopped
		}()
		job, err := Restart(ctx, plan)
		cancel()
		stopped := <-hit
		switch {
		case err == nil: // cancelled too late
			job.Kill()
			_, _ = job.Wait()
			for _, p := range r.Manifest.Processes {
				reapAll([]int{p.PID})
			}
		case !errors.Is(err, context.Canceled) && !errors.Is(err, syscall.EINTR):
			t.Fatal(err)
		case exists(pid):
			t.Errorf("after the cancelled restart, %v", inUseError("process", pid))
			_ = syscall.Kill(pid, syscall.SIGKILL)
			reapAll([]int{pid})
			return
		case stopped:
			hits++
		}
	}
}
