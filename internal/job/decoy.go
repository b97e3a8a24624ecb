package job

import (
	"fmt"
	"io"
	"os"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/holding/jobtree"
	"github.com/lockerd/lockerd/internal/host/outsiders"
	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/host/reexec"
)

// Decoy starts an idle process that stands for the job when only one of wrapper and shepherd is left.
// Users kill the pid that a lock names. If that were the last of the two, the job would run on unwatched.
//
// The decoy passes signals on to us, and ends when we end. If it is killed, the job's processes get
// SIGKILL, and the channel killed is closed.
func (j *Job) Decoy() (pid int, killed <-chan struct{}, err error) {
	ours, sock, err := socketPair()
	if err != nil {
		return 0, nil, err
	}
	argv := []string{procfs.DecoyName, strconv.Itoa(sock), strconv.Itoa(os.Getpid())}
	pid, _, err = outsiders.Start(reexec.Program, argv, os.Environ(), nil)
	_ = unix.Close(sock)
	if err == nil {
		_, err = io.ReadFull(ours, []byte{0})
	}
	if err != nil {
		_ = ours.Close()
		return 0, nil, fmt.Errorf("start %s: %w", procfs.DecoyName, err)
	}
	gone := make(chan struct{})
	go func() { // ends with the decoy
		defer ours.Close()
		_, _ = io.Copy(io.Discard, ours)
		select {
		case j.orders <- jobtree.Order{Signal: syscall.SIGKILL}:
		case <-j.done:
		}
		close(gone)
	}()
	return pid, gone, nil
}

// decoyMain is the main function of a decoy. It sends one byte when it is ready.
func decoyMain(sock int, parent string) int {
	setName(procfs.DecoyName)
	signals := Notify()
	go func() {
		for s := range signals {
			if pid := os.Getppid(); strconv.Itoa(pid) == parent {
				_ = syscall.Kill(pid, s.(syscall.Signal))
			}
		}
	}()
	socket := os.NewFile(uintptr(sock), "parent")
	_, _ = socket.Write([]byte{0})
	_, _ = io.Copy(io.Discard, socket)
	return 0
}

// setName sets the name that ps and top show. A process that was started as reexec.Program is called "exe".
func setName(name string) { _ = os.WriteFile(procfs.Self.Path("comm"), []byte(name), 0) }
