package netfs

import (
	"cmp"
	"os"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/procfs"
)

// Neighbours stand for other jobs of this host that may work in the same trees, as with slots or a shared lock.
// On NFS, a plain walk would harm them in two ways:
//
//   - If a file is removed while any call of this host uses it, it stays as .nfsXXXX (nfs_unlink), and rmdir(2) fails.
//     Even stat(2) uses a file while it waits for the server.
//   - fsync(2) uses up the error of a refused write, so the job that has lost its data would end well.
//
// So a wary walk opens a file only for a reason. The zero value is for a process that has not seen the grant.
//
// lockersh waits up to 0.5 s for each directory that is changing, as during rm -r. It looks for write errors only if
// the mount has counted one, and leaves them in place. If the server delegates times, stat(2) does not wait for writes,
// so the flush opens every file.
type Neighbours struct {
	// FailedWrites has procfs.NFSMount.FailedWrites of each mount point at the grant, or is nil.
	FailedWrites map[string]uint64
}

// NeighboursFromNow is called at the grant. It never asks a server.
func NeighboursFromNow() *Neighbours {
	mounts, err := procfs.Self.NFSMounts()
	if err != nil {
		return new(Neighbours) // without the counts, the flush opens every file
	}
	failed := make(map[string]uint64)
	for point, m := range mounts {
		failed[point] = m.FailedWrites
	}
	return &Neighbours{failed}
}

// refreshWarily opens only the files that may be open already. NFS drops the stale pages of all others by itself,
// once it has their new attributes (nfs_update_inode).
func refreshWarily(t *tree, find func(device uint64) openFiles) error {
	opened := sync.OnceValue(func() openFiles { return find(t.root.device) })
	return t.walk(treatment{effort: current, wary: true, regular: func(f file) error {
		if f.othersMayWrite() || opened().mayInclude(f.identity) {
			return f.withOpen(dropPages)
		}
		return nil
	}})
}

// flushWarily opens files only if the server has refused a write of this host, or delegates times. With such a
// delegation, a look starts the writes, but does not wait for them (nfs_getattr). self is the directory of this process.
func (n *Neighbours) flushWarily(t *tree, self procfs.Dir) error {
	send := file.send
	mounts, _ := self.NFSMounts()
	if mounts[t.mount.Point].DelegatesTimes {
		send = func(f file) error {
			_, usedUp := f.closeOrSync() // an error that stays may be older than the grant, so the counts decide
			return usedUp
		}
	}
	err := t.walk(treatment{wary: true, regular: send})
	mounts, _ = self.NFSMounts()
	now, isCounted := mounts[t.mount.Point]
	before := n.FailedWrites[t.mount.Point] // an automounter may have mounted it since
	check := func(f file) error { return cmp.Or(f.closeOrSync()) }
	switch {
	case isCounted && now.FailedWrites == before:
		return err
	case !isCounted, n.FailedWrites == nil:
		check = file.sync // otherwise one old error would fail every later job
	}
	return cmp.Or(t.walk(treatment{wary: true, regular: check}), err)
}

// closeOrSync waits for the file's pending writes, and returns the error of a refused one. If it can, it leaves that
// error for the other jobs, any of which may have made the write. close(2) does so for a descriptor that may write.
//
// Under a write delegation that reserves space, close(2) neither waits nor reports (nfs4_file_flush). So its success
// proves nothing, and a sync follows.
func (f file) closeOrSync() (left, usedUp error) {
	fd, err := f.open(unix.O_WRONLY)
	switch {
	case err == nil:
		left = unix.Close(fd)
	case !f.isOurs(): // the job may have made one of its own files read-only
		return nil, nil
	}
	if left != nil {
		return left, nil
	}
	return nil, f.sync()
}

func (f file) isOurs() bool { return int(f.owner) == os.Geteuid() }

// othersMayWrite covers access lists too, whose mask appears as the rights of the group.
func (f file) othersMayWrite() bool { return !f.isOurs() || f.rights&(unix.S_IWGRP|unix.S_IWOTH) != 0 }

// isRemovedButOpen knows the names of nfs_sillyrename, which no job uses.
func isRemovedButOpen(name string) bool {
	digits, found := strings.CutPrefix(name, ".nfs")
	return found && len(digits) == 24 && strings.Trim(digits, "0123456789abcdef") == ""
}

const (
	// restTime is longer than the pause between two steps of rm -r.
	restTime = 50 * time.Millisecond
	// restPatience is the longest wait for one directory.
	restPatience = 500 * time.Millisecond
)

// A folder is a directory during a walk.
type folder struct {
	path string

	mu      sync.Mutex
	changed time.Time     // its inode.changed
	since   time.Time     // it has been at rest since then, by our clock
	waited  time.Duration // for its rest
}

// approach refreshes the attributes of one of the folder's files without using that file, and reports whether that has
// worked. It then waits while the folder changes, because a neighbour may be emptying it.
func (d *folder) approach(path string) (isCurrent bool) {
	d.mu.Lock() // a neighbour then waits for at most one of our calls
	defer d.mu.Unlock()
	isCurrent = lookUpAgain(path)
	for d.waited < restPatience {
		pause := restTime - d.atRestFor()
		if pause <= 0 {
			break
		}
		time.Sleep(pause)
		d.waited += pause
	}
	return isCurrent
}

// atRestFor asks the server only after a change by this host, or when the cache has expired.
func (d *folder) atRestFor() time.Duration {
	found, err := look(d.path, written)
	switch {
	case err != nil:
		return restTime // the look at the file reports it
	case d.since.IsZero():
		d.since = time.Now().Add(-max(time.Since(found.changed), 0))
	case !found.changed.Equal(d.changed):
		d.since = time.Now()
	}
	d.changed = found.changed
	return time.Since(d.since)
}
