package job

import (
	"fmt"
	"os"
	"os/exec"
	"sync"
	"syscall"
)

// outsiders are the children of this process that are not part of its Job. The Job neither waits
// for them nor ends them, and treats their descendants in the same way.
var outsiders = outsiderSet{children: map[int]chan syscall.WaitStatus{}, sessions: map[int]bool{}}

type outsiderSet struct {
	mu       sync.Mutex
	children map[int]chan syscall.WaitStatus // by pid; gets the status if the Job reaps the child
	sessions map[int]bool                    // the sessions that start has made; they cover orphans
}

func (o *outsiderSet) has(pid int) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.children[pid] != nil || len(o.sessions) > 0 && o.sessions[sessionOf(pid)]
}

// reaped is called for each child that has been reaped.
func (o *outsiderSet) reaped(pid int, status syscall.WaitStatus) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if ended := o.children[pid]; ended != nil {
		ended <- status
		delete(o.children, pid)
	}
}

// start starts an outsider in a new session.
func (o *outsiderSet) start(path string, argv, env []string, files []uintptr) (pid int, ended <-chan syscall.WaitStatus, err error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	pid, err = syscall.ForkExec(path, argv, &syscall.ProcAttr{Env: env, Files: files, Sys: &syscall.SysProcAttr{Setsid: true}})
	if err != nil {
		return 0, nil, err
	}
	o.children[pid], o.sessions[pid] = make(chan syscall.WaitStatus, 1), true
	return pid, o.children[pid], nil
}

// add makes outsiders of existing children.
func (o *outsiderSet) add(pids []int) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, pid := range pids {
		o.children[pid] = make(chan syscall.WaitStatus, 1)
	}
}

// RunAside is [RunShell] for a program that runs a Job, with our standard error as the output. The
// command is not part of the Job, so [Job.Lost] does not end it.
func RunAside(command string, env []string) error {
	null, err := os.Open(os.DevNull)
	if err != nil {
		return err
	}
	defer null.Close()
	pid, ended, err := outsiders.start("/bin/sh", Shell([]string{command}), changeEnviron(os.Environ(), env), []uintptr{null.Fd(), 2, 2})
	if err != nil {
		return fmt.Errorf("cannot run /bin/sh: %w", err)
	}
	status, err := reap(pid)
	if err == nil { // otherwise the Job was faster
		outsiders.reaped(pid, status)
	}
	status = <-ended
	switch {
	case status.Signaled():
		return fmt.Errorf("signal: %v", status.Signal())
	case status.ExitStatus() != 0:
		return fmt.Errorf("exit status %d", status.ExitStatus())
	}
	return nil
}

// RunShell runs a command with /bin/sh, and waits for its end. Each entry of env sets a variable
// (NAME=VALUE) or unsets one (NAME). The command has no input, and both its outputs go to out.
func RunShell(command string, env []string, out *os.File) error {
	sh := exec.Command("/bin/sh", "-c", command)
	sh.Env, sh.Stdout, sh.Stderr = changeEnviron(os.Environ(), env), out, out
	return sh.Run()
}
