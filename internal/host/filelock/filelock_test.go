package filelock

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/rules/ident"
	"github.com/lockerd/lockerd/internal/rules/request"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

func TestMain(m *testing.M) { os.Exit(testenv.Isolated(m).Run()) }

func lockNew(t *testing.T, path string, r Request) (Lock, *os.File) {
	t.Helper()
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { f.Close() })
	file, err := Identify(int(f.Fd()), r.Fcntl)
	err = errors.Join(err, r.Try(int(f.Fd())))
	if err != nil {
		t.Fatal(err)
	}
	if entries, _ := Of(procfs.Self, int(f.Fd())); len(entries) == 0 {
		t.Skip("this kernel lists no locks")
	}
	return Lock{File: file, Taker: OwnPID()}, f
}

// The other locks make the kernel's list longer than one read.
func TestEachObserverSeesTheEndOfALock(t *testing.T) {
	dir := t.TempDir()
	for i := range 200 {
		lockNew(t, fmt.Sprint(dir, "/", i), Request{Mode: Exclusive})
	}
	for _, r := range []Request{{Mode: Exclusive}, {Mode: Shared}, {Mode: Shared, Fcntl: true, Start: 5, Length: 1}} {
		path := filepath.Join(dir, "lock")
		lock, f := lockNew(t, path, r)
		second, err := unix.Dup(int(f.Fd()))
		if err != nil {
			t.Fatal(err)
		}
		f.Close()
		check := func(want bool) {
			byList, listErr := lock.HasEnded()
			byProbe, probeErr := lock.HasEndedAt(path)
			has, descriptorsErr := lock.IsIn(lock.Taker)
			err := errors.Join(listErr, probeErr, descriptorsErr)
			if byList != want || byProbe != want || has == want || err != nil {
				t.Errorf("%+v: ended by the list %v, by a probe %v, by the descriptors %v (%v); want %v", r, byList, byProbe, !has, err, want)
			}
		}
		check(false)
		unix.Close(second)
		check(true)
		lock.AwaitEnd(-1)
	}
}

func TestNewFileAtThePathIsNoEvidence(t *testing.T) {
	path := filepath.Join(t.TempDir(), "lock")
	lock, _ := lockNew(t, path, Request{Mode: Exclusive})
	err := errors.Join(os.Remove(path), os.WriteFile(path, nil, 0o600))
	if err != nil {
		t.Fatal(err)
	}
	ended, err := lock.HasEndedAt(path)
	if ended || err == nil {
		t.Errorf("got %v, %v; want a doubt", ended, err)
	}
}

func FuzzName(f *testing.F) {
	for _, path := range []string{"/run/a.lock", "/a b:c%20\n\xff+", "/" + strings.Repeat("a", 1023), "/" + strings.Repeat(" ", 4000)} {
		f.Add(path)
	}
	f.Fuzz(func(t *testing.T, path string) {
		name := NameOf(path)
		if len(name) > request.MaxName || strings.ContainsFunc(name, func(r rune) bool { return r <= ' ' || r == 0x7f }) {
			t.Errorf("%q is not the name of a lock", name)
		}
		if back := PathOf(name); back != path && (back != "" || len(name) < request.MaxName) {
			t.Errorf("%q comes back as %q", path, back)
		}
		if name == NameOf(path+"a") {
			t.Errorf("%q has the name of a longer path", path)
		}
	})
}

func FuzzEntry(f *testing.F) {
	f.Add("1: FLOCK  ADVISORY  WRITE 4711 fe:01:7864554 0 EOF")
	f.Add("1: -> FLOCK  ADVISORY  WRITE 4712 fe:01:7864554 0 EOF")
	f.Add("2: OFDLCK ADVISORY  READ -1 00:2a:12 1 1024")
	f.Add("3: POSIX  ADVISORY  WRITE 1 <none>:0 0 EOF")
	f.Fuzz(func(t *testing.T, line string) {
		e, ok := parseEntry(line)
		if !ok || e.File.Inode == 0 {
			return
		}
		if !e.Matches(e) || ident.LockedFileOf("w1"+e.File.Mark()+"_4711_ann") != e.File {
			t.Errorf("%q gives %+v, which does not name its lock", line, e)
		}
	})
}
