package netfs

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/test/testfs"
	"github.com/lockerd/lockerd/internal/test/testwait"
)

func check(t testing.TB, errs ...error) {
	t.Helper()
	err := errors.Join(errs...)
	if err != nil {
		t.Fatal(err)
	}
}

func put(t testing.TB, path, text string) {
	t.Helper()
	check(t, os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(text), 0o600))
}

func size(t *testing.T, path string) int64 {
	t.Helper()
	info, err := os.Stat(path)
	check(t, err)
	return info.Size()
}

func refresh(t *testing.T, f Files) (mount string, visits int, err error) {
	task := &Task{ctx: t.Context()}
	r, err := f.Refresh(task)
	return r.Shared, task.progress.Files, err
}

func TestTreeIsRefreshedWithOneVisitForEachFile(t *testing.T) {
	const folders, files = 10, 100
	export := t.TempDir()
	host := testfs.New(t, export, t.TempDir())
	name := func(i int) string { return fmt.Sprintf("/tree/%d/%d", i%folders, i) }
	for i := range files {
		put(t, export+name(i), "1")
		size(t, host.Point+name(i))
		put(t, export+name(i), "12")
	}
	if size(t, host.Point+name(0)) != 1 {
		t.Fatal("the mount caches nothing")
	}
	link := t.TempDir() + "/link"
	check(t, os.Symlink(host.Point+"/tree", link))
	_, toRoot, _ := refresh(t, Files{Paths: []string{link + "/missing"}})
	mount, visits, err := refresh(t, Files{Paths: []string{link}, Helpers: 3})
	if want := toRoot - 1 + folders + files; mount != link || visits != want || err != nil {
		t.Errorf("got %q, %d visits, %v; want %q and %d visits", mount, visits, err, link, want)
	}
	for i := range files {
		if size(t, host.Point+name(i)) != 2 {
			t.Fatalf("%s has its old size", name(i))
		}
	}
}

// With kernel_cache, FUSE keeps old pages as NFS does for a file that some process has open.
func TestTreeOfAnUnknownFileSystemIsReadAgain(t *testing.T) {
	export := t.TempDir()
	host := testfs.NewWith(t, export, t.TempDir(), "subtype=unheard-of,kernel_cache")
	writeAndRead := func(text string, f Files) string {
		put(t, export+"/d/f", text)
		check(t, os.Chtimes(export+"/d/f", time.Unix(1, 0), time.Unix(1, 0)))
		shared, _, err := refresh(t, f)
		if len(f.Paths) > 0 && shared != host.Point {
			t.Errorf("the shared path is %q, want %q", shared, host.Point)
		}
		got, readErr := os.ReadFile(host.Point + "/d/f")
		check(t, err, readErr)
		return string(got)
	}
	got := writeAndRead("1", Files{}) + writeAndRead("2", Files{}) + writeAndRead("3", Files{Paths: []string{export, host.Point}})
	if got != "113" {
		t.Errorf("read %s, want 113: the old byte without the tree, and the new one with it", got)
	}
}

// On FUSE, as on Ceph and Lustre, stat(2) leaves a dirty page where it is.
func TestFlushSendsWritesThatStatLeaves(t *testing.T) {
	export := t.TempDir()
	put(t, export+"/d/f", "1")
	host := testfs.NewWith(t, export, t.TempDir(), "kernel_cache")
	file, err := os.OpenFile(host.Point+"/d/f", os.O_RDWR, 0)
	check(t, err)
	page, err := syscall.Mmap(int(file.Fd()), 0, 1, syscall.PROT_WRITE, syscall.MAP_SHARED)
	check(t, err, file.Close())
	defer syscall.Munmap(page)
	page[0] = '2'
	check(t, Files{Paths: []string{host.Point}}.Flush(&Task{ctx: t.Context()}))
	got, err := os.ReadFile(export + "/d/f")
	if string(got) != "2" {
		t.Errorf("the server has %q, %v; want 2", got, err)
	}
}

func TestStaleFileIsNoLossWhileItsExportAnswers(t *testing.T) {
	dir := t.TempDir()
	for _, c := range []struct {
		mount string
		cause error
		lost  bool
	}{{dir, syscall.ESTALE, false}, {dir, syscall.ENOSPC, true}, {dir + "/gone", syscall.ESTALE, true}, {"", syscall.ESTALE, true}} {
		err := Stream{mount: c.mount}.Loss(c.cause)
		if (err != nil) != c.lost {
			t.Errorf("%+v: got %v", c, err)
		}
	}
}

func TestTreeEndsAtLinksAndOtherFileSystems(t *testing.T) {
	export := t.TempDir()
	host := testfs.New(t, export, t.TempDir())
	check(t, os.Mkdir(export+"/inner", 0o700), os.Symlink("inner/x", export+"/link"), syscall.Mkfifo(export+"/fifo", 0o600))
	testfs.New(t, t.TempDir(), host.Point+"/inner").Hang()
	done := make(chan error, 1)
	go func() {
		_, _, err := refresh(t, Files{Paths: []string{host.Point, host.Point + "/fifo"}})
		done <- err
	}()
	testwait.Until(t, "the refresh", func() bool { return len(done) > 0 })
	check(t, <-done)
}

func TestRunNamesTheFileThatHangs(t *testing.T) {
	host := testfs.New(t, t.TempDir(), t.TempDir())
	host.Hang()
	err := Run(t.Context(), Files{Paths: []string{host.Point}}.Flush, func(p Progress) error {
		if p.Stalled() && p.Path == host.Point {
			return context.Canceled
		}
		return nil
	})
	if err != context.Canceled {
		t.Errorf("got %v, want the error of slow", err)
	}
}

// Linux offers SIGCHLD first to the thread that has started the child, and other signals to the main thread.
func TestSignalsArriveWhileATaskHangs(t *testing.T) {
	host := testfs.New(t, t.TempDir(), t.TempDir())
	host.Hang()
	ended, child := make(chan os.Signal, 1), exec.Command("sleep", "600")
	started := make(chan error, 1)
	done := errors.New("done")
	err := Run(t.Context(), func(task *Task) error {
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		started <- child.Start()
		return Files{Paths: []string{host.Point}}.Flush(task)
	}, func(Progress) error {
		check(t, <-started)
		signal.Notify(ended, syscall.SIGCHLD)
		defer signal.Stop(ended)
		check(t, child.Process.Kill())
		defer child.Wait()
		select {
		case <-ended:
			return done
		case <-time.After(20 * time.Second):
			return errors.New("the signal has not arrived")
		}
	})
	if err != done {
		t.Error(err)
	}
}

// resolve must lead to the same file as the kernel.
func FuzzResolve(f *testing.F) {
	dir := f.TempDir()
	put(f, dir+"/a/b/file", "")
	check(f, os.Symlink("a/b", dir+"/near"), os.Symlink(dir+"/a", dir+"/far"), os.Symlink("loop", dir+"/loop"), os.Symlink("a/no", dir+"/dangling"))
	for _, path := range []string{"", "a//b/", "near/../b/file", "far/b", "loop", "dangling", "a/no/no", "a/b/file/x"} {
		f.Add(path)
	}
	f.Fuzz(func(t *testing.T, path string) {
		if strings.Count(path, "..") > 1 {
			return
		}
		path = dir + "/" + path
		at, err := resolve(path, func(string) {})
		want, wantErr := os.Stat(path)
		got, _ := os.Lstat(at.path)
		switch {
		case wantErr == nil && (err != nil || at.missing || !os.SameFile(got, want)),
			errors.Is(wantErr, syscall.ENOENT) && (err != nil || !at.missing || !got.IsDir()),
			errors.Is(wantErr, syscall.ELOOP) && !errors.Is(err, syscall.ELOOP):
			t.Errorf("%s: got %+v, %v; the kernel says %v", path, at, err, wantErr)
		}
	})
}

func TestOnlyAWriterOfANetworkFileIsFound(t *testing.T) {
	var w Writers
	w.Find(os.Getpid()) // a later mount must be noticed
	export := t.TempDir()
	put(t, export+"/input", "")
	host := testfs.New(t, export, t.TempDir())
	for script, want := range map[string]string{
		`exec sleep 600 <input`: "",
		`exec sleep 600 3>"$0"`: "",
		`mkdir .checkpoint-1; exec sleep 600 >.checkpoint-1/pages`:  "",
		`exec bash -c 'exec -a lockersh-batch sleep 600' >job.done`: "",
		`exec sleep 600 >.checkpoint-1.tmp`:                         host.Point + "/.checkpoint-1.tmp",
		`exec sleep 600 >>data`:                                     host.Point + "/data",
		`exec sleep 600 7<>data`:                                    host.Point + "/data",
		`exec unshare -m sh -c 'exec sleep 600 >data'`:              host.Point + "/data",
	} {
		cmd := exec.Command("sh", "-c", script, t.TempDir()+"/local")
		cmd.Dir = host.Point
		check(t, cmd.Start())
		started := procfs.Of(cmd.Process.Pid)
		// During an exec, the new name appears before the arguments.
		testwait.Until(t, "the start", func() bool { return started.Name() == "sleep" && started.Argv0() != "" })
		host.Hang()
		got, _ := w.Find(os.Getpid())
		host.Resume()
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
		if got != want {
			t.Errorf("%s: got %q, want %q", script, got, want)
		}
	}
}
