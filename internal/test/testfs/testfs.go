// Package testfs gives tests a network file system without a network: bindfs(1), under the name of sshfs.
// As with NFS, each mount caches the sizes of files, and a call blocks while the server hangs. The caches of
// names and of pending writes need real NFS: see make nfstest.
package testfs

import (
	"os"
	"os/exec"
	"slices"
	"syscall"
	"testing"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testwait"
)

// A Mount is one host's view of a directory.
type Mount struct {
	Point  string
	t      testing.TB
	server *exec.Cmd
}

// New mounts the directory export at the directory point, until the end of the test.
func New(t testing.TB, export, point string) *Mount {
	t.Helper()
	return NewWith(t, export, point, "subtype=sshfs")
}

// NewWith is [New] with other options of mount.fuse(8) in place of the name sshfs.
func NewWith(t testing.TB, export, point, options string) *Mount {
	t.Helper()
	testenv.NeedRoot(t, "only root can mount")
	_, err := os.Stat("/dev/fuse")
	if err != nil {
		testenv.Missing(t, "/dev/fuse")
	}
	options += ",attr_timeout=3600,entry_timeout=3600"
	m := &Mount{point, t, exec.Command(testenv.NeedProgram(t, "bindfs"), "-f", "-o", options, export, point)}
	err = m.server.Start()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = m.server.Process.Kill()
		_ = m.server.Wait()
		_ = syscall.Unmount(point, syscall.MNT_DETACH)
	})
	testwait.Until(t, "the mount", func() bool {
		mounts, _ := procfs.Self.Mounts()
		return slices.ContainsFunc(mounts, func(m procfs.Mount) bool { return m.Point == point })
	})
	return m
}

// PID returns the server's process, for a script that stops it.
func (m *Mount) PID() int { return m.server.Process.Pid }

// Hang stops the server.
func (m *Mount) Hang() {
	m.t.Helper()
	_ = m.server.Process.Signal(syscall.SIGSTOP)
	testwait.Until(m.t, "the stop of the file server", func() bool {
		s, _ := procfs.Read(m.server.Process.Pid)
		return s.State == 'T'
	})
}

// Resume undoes Hang.
func (m *Mount) Resume() { _ = m.server.Process.Signal(syscall.SIGCONT) }
