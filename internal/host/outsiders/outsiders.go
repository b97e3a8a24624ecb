// Package outsiders knows the children of this process that are not part of its job. Package job neither
// waits for them nor ends them, and treats their descendants in the same way.
package outsiders

import (
	"os/exec"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"
)

var (
	// mu is held from the fork of an outsider until it is listed, so it never counts as part of the job.
	mu       sync.Mutex
	children = map[int]chan syscall.WaitStatus{} // by pid; gets the status if the job reaps the child
	sessions = map[int]bool{}                    // they cover orphans
)

// Has reports whether a child is listed as an outsider. It reads nothing from /proc, but waits for a start that is under way.
func Has(pid int) bool {
	mu.Lock()
	defer mu.Unlock()
	return children[pid] != nil || len(sessions) > 0 && sessions[sessionOf(pid)]
}

func sessionOf(pid int) int {
	session, err := unix.Getsid(pid)
	if err != nil {
		return -1
	}
	return session
}

// Reaped is called for each child that has been reaped.
func Reaped(pid int, status syscall.WaitStatus) {
	mu.Lock()
	defer mu.Unlock()
	if ended := children[pid]; ended != nil {
		ended <- status
		delete(children, pid)
	}
}

// Start starts an outsider in a new session.
func Start(path string, argv, env []string, files []uintptr) (pid int, ended <-chan syscall.WaitStatus, err error) {
	mu.Lock()
	defer mu.Unlock()
	pid, err = syscall.ForkExec(path, argv, &syscall.ProcAttr{Env: env, Files: files, Sys: &syscall.SysProcAttr{Setsid: true}})
	if err != nil {
		return 0, nil, err
	}
	children[pid], sessions[pid] = make(chan syscall.WaitStatus, 1), true
	return pid, children[pid], nil
}

// Add makes outsiders of existing children.
func Add(pids []int) {
	mu.Lock()
	defer mu.Unlock()
	for _, pid := range pids {
		children[pid] = make(chan syscall.WaitStatus, 1)
	}
}

// startSession starts a command in a new session. All its processes are outsiders until forget is called.
func startSession(cmd *exec.Cmd) (forget func(), err error) {
	mu.Lock()
	defer mu.Unlock()
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	err = cmd.Start()
	if err != nil {
		return nil, err
	}
	session := cmd.Process.Pid
	sessions[session] = true
	return func() {
		mu.Lock()
		defer mu.Unlock()
		delete(sessions, session)
	}, nil
}
