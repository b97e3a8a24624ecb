package netfs

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testfs"
)

func TestApproachCreatesNothing(t *testing.T) {
	d := &folder{path: t.TempDir()}
	d.approach(d.path + "/removed")
	names, err := namesIn(d.path)
	if len(names) > 0 || err != nil {
		t.Errorf("the directory has %q, %v", names, err)
	}
}

func TestApproachWaitsOnlyForADirectoryThatChanges(t *testing.T) {
	d := &folder{path: t.TempDir()}
	put(t, d.path+"/a", "")
	time.Sleep(2 * restTime)
	d.approach(d.path + "/a")
	if d.waited > 0 {
		t.Errorf("waited %v for a directory at rest", d.waited)
	}
	check(t, os.Remove(d.path+"/a"))
	removed := time.Now()
	d.approach(d.path + "/b")
	if time.Since(removed) < restTime {
		t.Error("did not wait after a removal")
	}
}

func TestOpenFilesOfOtherProcessesAreFound(t *testing.T) {
	path := t.TempDir() + "/log"
	log, err := os.Create(path)
	check(t, err)
	cmd := exec.Command("sleep", "600")
	cmd.Stdout = log
	check(t, cmd.Start(), log.Close())
	defer cmd.Wait()
	defer cmd.Process.Kill()
	want, err := look(path, cached)
	check(t, err, os.Rename(path, path+".1"))
	got, err := openedBy(procfs.Of(cmd.Process.Pid), 1, nil)
	if got != want.identity || err != nil {
		t.Errorf("got %v, %v; want %v", got, err, want.identity)
	}
	wantOpen(t, cmd.Process.Pid, want)
}

func TestMappedFileCountsAsOpen(t *testing.T) {
	path := t.TempDir() + "/table"
	put(t, path, "rows")
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	check(t, err)
	memory, err := unix.Mmap(int(f.Fd()), 0, 4, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	check(t, err, f.Close())
	defer unix.Munmap(memory)
	want, err := look(path, cached)
	check(t, err)
	maps, err := os.ReadFile("/proc/self/maps")
	check(t, err)
	if !strings.Contains(string(maps), fmt.Sprintf(" %02x:%02x %d ", unix.Major(want.device), unix.Minor(want.device), want.number)) {
		t.Skip("this file system shows another device in /proc/self/maps than stat(2) does, unlike NFS")
	}
	wantOpen(t, os.Getpid(), want)
}

// wantOpen looks at one process, because a scan of the host may be incomplete, and then every file counts as open.
func wantOpen(t *testing.T, pid int, f inode) {
	t.Helper()
	found := openFilesOf([]int{pid}, f.device)
	if !found.mayInclude(f.identity) || found.mayInclude(identity{f.device, 0}) {
		t.Errorf("got %+v, want a complete list with %v", found, f.identity)
	}
}

func treeAt(t *testing.T, path string) *tree {
	t.Helper()
	found, err := Files{}.findTree(&Task{ctx: t.Context()}, path)
	check(t, err)
	return found
}

func TestWaryRefreshDropsOnlyPagesThatNFSWouldKeep(t *testing.T) {
	export := t.TempDir()
	host := testfs.NewWith(t, export, t.TempDir(), "kernel_cache")
	names := []string{"/closed", "/open", "/of-group", "/of-another-user"}
	write := func(text string) {
		for _, name := range names {
			put(t, export+name, text)
			check(t, os.Chtimes(export+name, time.Unix(1, 0), time.Unix(1, 0)))
		}
	}
	readAfter := func(opened openFiles) (all string) {
		check(t, refreshWarily(treeAt(t, host.Point), func(uint64) openFiles { return opened }))
		for _, name := range names {
			all += read(t, host.Point+name)
		}
		return all
	}
	write("1")
	check(t, os.Chmod(export+"/of-group", 0o660), os.Chown(export+"/of-another-user", 4100, 0))
	readAfter(openFiles{})
	write("2")
	open, err := look(host.Point+"/open", cached)
	check(t, err)
	if got := readAfter(openFiles{map[identity]bool{open.identity: true}, true}); got != "1222" {
		t.Errorf("read %s from %q, want 1222", got, names)
	}
	if got := readAfter(openFiles{}); got != "2222" {
		t.Errorf("after an incomplete scan, read %s, want 2222", got)
	}
}

// On FUSE, as under a delegation, a look leaves a dirty page where it is.
func TestWaryFlushOpensFilesOnlyForAReason(t *testing.T) {
	const noNewFailure = "\tWRITE: 9 9 0 1 2 3 4 5 1\n"
	for name, c := range map[string]struct {
		stats string
		opens bool
	}{
		"no reason":       {"\tnfsv4:\tbm1=0x1,bm2=0x60803,acl=0x3\n" + noNewFailure, false},
		"delegated times": {"\tnfsv4:\tbm1=0x1,bm2=0x760803,acl=0x3\n" + noNewFailure, true},
		"refused write":   {"\tWRITE: 9 9 0 1 2 3 4 5 2\n", true},
		"no counts":       {"", true},
	} {
		t.Run(name, func(t *testing.T) {
			host, onServer := withPendingWrite(t)
			self := procfs.Dir(t.TempDir())
			put(t, self.Path("mountstats"), "device filer:/ mounted on "+host.Point+" with fstype nfs4\n"+c.stats)
			n := Neighbours{map[string]uint64{host.Point: 1}}
			opened := watchOpens(t, onServer)
			check(t, n.flushWarily(treeAt(t, host.Point), self))
			if got := opened(); got != c.opens {
				t.Errorf("the file was opened: %t", got)
			}
			if c.opens && read(t, onServer) != "2" {
				t.Error("the server lacks the write")
			}
		})
	}
}

func watchOpens(t *testing.T, path string) (opened func() bool) {
	fd, err := unix.InotifyInit1(unix.IN_NONBLOCK | unix.IN_CLOEXEC)
	check(t, err)
	t.Cleanup(func() { unix.Close(fd) })
	_, err = unix.InotifyAddWatch(fd, path, unix.IN_OPEN)
	check(t, err)
	return func() bool {
		n, _ := unix.Read(fd, make([]byte, 4096))
		return n > 0
	}
}

func TestWaryFlushReportsARefusedWrite(t *testing.T) {
	export := t.TempDir()
	testenv.NeedRoot(t, "only root can mount")
	check(t, unix.Mount("small", export, "tmpfs", 0, "size=1"))
	t.Cleanup(func() { _ = unix.Unmount(export, unix.MNT_DETACH) })
	put(t, export+"/filler", "1")
	put(t, export+"/f", "")
	check(t, os.Truncate(export+"/f", 1))
	host := testfs.NewWith(t, export, t.TempDir(), "kernel_cache")
	self := procfs.Dir(t.TempDir())
	put(t, self.Path("mountstats"), "device filer:/ mounted on "+host.Point+" with fstype nfs\n\tWRITE: 9 9 0 1 2 3 4 5 1\n")
	changeMapped(t, host.Point+"/f")
	n := Neighbours{map[string]uint64{}}
	err := n.flushWarily(treeAt(t, host.Point), self)
	if !errors.Is(err, unix.ENOSPC) {
		t.Errorf("got %v, want the error of a full disk", err)
	}
}
