package main

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/cmd/internal/docker"
	"github.com/lockerd/lockerd/internal/host/kernel"
)

// repairInterval is how often the relay checks that the job's socket is still there.
const repairInterval = 200 * time.Millisecond

// home is the job's directory, with the socket in it. A cleaner may remove them while the job runs.
type home struct {
	dir      *os.File // see claimDir
	listener net.Listener
}

// claimDir opens the job's directory, and makes it anew if it has been removed. In a place where everybody
// may write, another user could have taken its name meanwhile.
func claimDir(path string) (*os.File, error) {
	err := os.Mkdir(path, 0o700)
	if err != nil && !errors.Is(err, fs.ErrExist) {
		return nil, err
	}
	dir, err := os.OpenFile(path, os.O_RDONLY|syscall.O_DIRECTORY|syscall.O_NOFOLLOW, 0)
	if err != nil {
		return nil, err
	}
	var stat unix.Stat_t
	err = unix.Fstat(int(dir.Fd()), &stat)
	if err != nil || int(stat.Uid) != os.Geteuid() {
		_ = dir.Close()
		return nil, fmt.Errorf("%s belongs to another user", path)
	}
	return dir, nil
}

// lockDir excludes a second relay, and keeps systemd-tmpfiles away (tmpfiles.d(5)).
func lockDir(dir *os.File) error {
	return syscall.Flock(int(dir.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
}

// listenForJob makes the job's socket, in a directory from claimDir.
func listenForJob(setup *docker.Setup, dir *os.File) (*net.UnixListener, error) {
	_ = os.Remove(setup.JobSocket()) // a killed relay leaves it
	err := dir.Chmod(0o700)
	if err != nil {
		return nil, err
	}
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: setup.JobSocket()})
	if err != nil {
		return nil, err
	}
	l.SetUnlinkOnClose(false)
	err = copyAccess(setup.Socket, setup.JobSocket())
	if err == nil {
		_ = dir.Chmod(0o711) // after an error, only our own user reaches the socket
	}
	return l, nil
}

// copyAccess opens the job's socket to the users who may use the engine's, because a job may change its
// user, as with runuser. It fails if a directory restricts the engine's socket further.
//
// The socket has the group and mode of the engine's. If the engine's socket is in a private directory, only the job's
// user can reach the job's.
func copyAccess(engine, job string) error {
	engine, err := filepath.EvalSymlinks(engine)
	if err != nil {
		return err
	}
	var stat unix.Stat_t
	for dir := engine; dir != "/"; {
		dir = filepath.Dir(dir)
		err = unix.Stat(dir, &stat)
		if err != nil || stat.Mode&0o011 != 0o011 {
			return fs.ErrPermission
		}
	}
	err = unix.Stat(engine, &stat)
	if err != nil {
		return err
	}
	owner := -1
	// After giving the socket away, we must still be able to set its mode, and to connect to it.
	if kernel.HasCapability(unix.CAP_CHOWN) && kernel.HasCapability(unix.CAP_FOWNER) && kernel.HasCapability(unix.CAP_DAC_OVERRIDE) {
		owner = int(stat.Uid)
	}
	err = os.Chown(job, owner, int(stat.Gid))
	if err != nil {
		return err
	}
	const listName = "system.posix_acl_access" // the list sets the mode too: see acl(5)
	list := make([]byte, 64<<10)
	n, err := unix.Getxattr(engine, listName, list)
	if err == nil {
		return unix.Setxattr(job, listName, list[:n], 0)
	}
	return os.Chmod(job, fs.FileMode(stat.Mode&0o666|0o600))
}

// keepHome repairs the job's directory for as long as the relay runs.
func (r *relay) keepHome() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for {
		r.repairHome()
		r.sleep(nil, repairInterval)
	}
}

// repairHome restores the socket and the relay's files if the socket has been removed. After a failure,
// the next call tries again.
func (r *relay) repairHome() {
	_, err := os.Lstat(r.setup.JobSocket())
	if !errors.Is(err, fs.ErrNotExist) {
		return
	}
	dir, err := claimDir(r.setup.Dir)
	if err != nil {
		return
	}
	l, err := listenForJob(&r.setup, dir)
	if err != nil {
		_ = dir.Close()
		return
	}
	_ = r.home.dir.Close()
	_ = r.home.listener.Close()
	_ = lockDir(dir) // we still have the socket for orders, which also excludes a second relay
	r.home = home{dir, l}
	go r.serveJob(l)
	r.setup.LendBuilder()
	_ = r.save("orders", r.orders) // only a new relay would miss these files
	for _, w := range r.work {
		_ = r.saveWork(w)
	}
}
