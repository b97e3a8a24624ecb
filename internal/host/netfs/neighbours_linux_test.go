package netfs

import (
	"os"
	"os/exec"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/procfs"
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
	if !findOpenFiles(want.device).mayInclude(want.identity) {
		t.Error("the file counts as closed")
	}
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
	mapped := procfs.Self.SharedMappings()
	if !slices.ContainsFunc(mapped, func(m procfs.Mapping) bool { return m.Device == want.device }) {
		t.Skip("this file system shows another device in /proc/self/maps than stat(2) does, unlike NFS")
	}
	if !findOpenFiles(want.device).mayInclude(want.identity) {
		t.Error("the file counts as closed")
	}
}
