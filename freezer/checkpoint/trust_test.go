package checkpoint

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/lockerd/lockerd/freezer/internal/trust"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

// A user who can write a context file can run programs as root. So a file is refused if other
// users could have written or replaced it.
func TestUntrustedFilesAreRefused(t *testing.T) {
	testenv.NeedRoot(t, "only root can change the owner of a file")
	const other = 65534
	mkdir := func(mode os.FileMode, uid int) func(string) error {
		return func(path string) error {
			return errors.Join(os.Mkdir(path, 0o700), os.Chmod(path, mode), os.Lchown(path, uid, 0))
		}
	}
	file := func(mode os.FileMode, uid, gid int) func(string) error {
		return func(path string) error {
			return errors.Join(os.WriteFile(path, []byte("x"), 0o600), os.Chmod(path, mode), os.Lchown(path, uid, gid))
		}
	}
	link := func(to string, uid int) func(string) error {
		return func(path string) error { return errors.Join(os.Symlink(to, path), os.Lchown(path, uid, uid)) }
	}
	type entry struct {
		name string
		make func(string) error
	}
	mine := entry{"f", file(0o600, 0, 0)}
	for _, c := range []struct {
		name  string
		made  []entry
		path  string
		wrong string // part of the error; "" if the file is trusted
	}{
		{"root's file", []entry{mine}, "f", ""},
		{"readable by others", []entry{{"f", file(0o644, 0, other)}}, "f", ""},
		{"another user's file", []entry{{"f", file(0o600, other, 0)}}, "f", "it belongs to user 65534"},
		{"writable by a group", []entry{{"f", file(0o660, 0, other)}}, "f", "may write to it (mode 660)"},
		{"writable by all", []entry{{"f", file(0o602, 0, 0)}}, "f", "may write to it (mode 602)"},
		{"in another user's directory", []entry{{"d", mkdir(0o755, other)}, {"d/f", mine.make}}, "d/f", "/d belongs to user 65534"},
		{"in a directory writable by all", []entry{{"d", mkdir(0o777, 0)}, {"d/f", mine.make}}, "d/f", "may replace files there (mode 777)"},
		{"in a directory writable by a group", []entry{{"d", mkdir(0o770, 0)}, {"d/f", mine.make}}, "d/f", "may replace files there (mode 770)"},
		{"two levels below a directory writable by all", []entry{{"d", mkdir(0o777, 0)}, {"d/e", mkdir(0o755, 0)}, {"d/e/f", mine.make}}, "d/e/f", "may replace"},
		{"in a sticky directory", []entry{{"d", mkdir(0o777|os.ModeSticky, 0)}, {"d/f", mine.make}}, "d/f", ""},
		{"another user's file in a sticky directory", []entry{{"d", mkdir(0o777|os.ModeSticky, 0)}, {"d/f", file(0o600, other, 0)}}, "d/f", "it belongs to user 65534"},
		{"behind a link", []entry{mine, {"l", link("f", 0)}}, "l", ""},
		{"behind another user's link", []entry{mine, {"l", link("f", other)}}, "l", "/l belongs to user 65534"},
		{"behind a link into a directory writable by all", []entry{{"d", mkdir(0o777, 0)}, {"d/f", mine.make}, {"l", link("d/f", 0)}}, "l", "may replace"},
		{"behind a link to a directory", []entry{{"d", mkdir(0o755, 0)}, {"d/f", mine.make}, {"l", link("d", 0)}}, "l/f", ""},
		{"path with .. after a link", []entry{{"d", mkdir(0o777, 0)}, {"d/e", mkdir(0o755, 0)}, {"e", link("d/e", 0)}, {"d/f", mine.make}, mine}, "e/../f", "may replace"},
		{"path with . and ..", []entry{{"d", mkdir(0o755, 0)}, mine}, "d/.././f", ""},
		{"no file", nil, "f", "open "},
		{"a link to itself", []entry{{"f", link("f", 0)}}, "f", "too many levels of symbolic links"},
		{"a pipe", []entry{{"f", func(path string) error { return syscall.Mkfifo(path, 0o600) }}}, "f", "f is not a regular file"},
		{"a directory", nil, ".", "is a directory"},
	} {
		t.Run(c.name, func(t *testing.T) {
			dir := t.TempDir()
			for _, e := range c.made {
				if err := e.make(filepath.Join(dir, e.name)); err != nil {
					t.Fatal(err)
				}
			}
			f, err := (&Plan{File: dir + "/" + c.path}).open()
			if err == nil {
				_ = f.Close()
			}
			if c.wrong == "" && err != nil || c.wrong != "" && (err == nil || !strings.Contains(err.Error(), c.wrong)) {
				t.Errorf("got error %v, want %q", err, c.wrong)
			}
			e := (*Error)(nil)
			if err != nil && (!errors.As(err, &e) || e.Class != Args) {
				t.Errorf("got error %v, want one of the class Args", err)
			}
			if !errors.Is(err, ErrUntrusted) {
				return
			}
			if f, err = (&Plan{File: dir + "/" + c.path, Trusted: true}).open(); err != nil {
				t.Fatalf("with Plan.Trusted: got error %v, want none", err)
			}
			_ = f.Close()
		})
	}
	t.Run("relative path", func(t *testing.T) {
		t.Chdir(t.TempDir())
		if err := errors.Join(mine.make("f"), os.Mkdir("d", 0o700), os.Chmod("d", 0o777), mine.make("d/f")); err != nil {
			t.Fatal(err)
		}
		if err := Trust("f"); err != nil {
			t.Errorf("root's file: got error %v, want none", err)
		}
		if err := Trust("d/f"); !errors.Is(err, ErrUntrusted) {
			t.Errorf("file in a directory writable by all: got error %v, want %v", err, ErrUntrusted)
		}
		if err := Trust("d"); !errors.Is(err, ErrUntrusted) {
			t.Errorf("directory writable by all: got error %v, want %v", err, ErrUntrusted)
		}
	})
	t.Run("open file", func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "f")
		if err := file(0o600, other, 0)(path); err != nil {
			t.Fatal(err)
		}
		f, err := os.Open(path)
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()
		if _, err := Restart(t.Context(), Plan{Reader: f}); !errors.Is(err, ErrUntrusted) {
			t.Errorf("another user's file: got error %v, want %v", err, ErrUntrusted)
		}
		if _, err := Restart(t.Context(), Plan{Reader: f, Trusted: true}); errors.Is(err, ErrUntrusted) {
			t.Errorf("with Plan.Trusted: got error %v, want another one", err)
		}
	})
}

func TestAdvisedChmodMakesAFileTrusted(t *testing.T) {
	const path = "ann's jobs/$HOME/-f"
	for name, check := range map[string]func() error{
		"by its path": func() error { return Trust(path) },
		"by a descriptor": func() error {
			fd, err := syscall.Open(path, syscall.O_RDONLY|syscall.O_CLOEXEC, 0)
			if err != nil {
				return err
			}
			file := os.NewFile(uintptr(fd), "standard input")
			defer file.Close()
			return trustReader(file)
		},
	} {
		t.Run(name, func(t *testing.T) {
			top := t.TempDir()
			err := Trust(top)
			if err != nil {
				t.Skip("the command would change a directory of the host:", err)
			}
			t.Chdir(top)
			shell := func(script string) {
				out, err := exec.Command("sh", "-c", script, path).CombinedOutput()
				if err != nil {
					t.Fatalf("%s: %v: %s", script, err, out)
				}
			}
			shell(`umask 002; mkdir -p "${0%/*}"; : >"$0"`)
			err = check()
			if !errors.Is(err, ErrUntrusted) {
				t.Fatalf("got the error %v, want %v", err, ErrUntrusted)
			}
			_, command, _ := strings.Cut(err.Error(), `; run "`)
			shell(strings.TrimSuffix(command, `"`))
			err = check()
			if err != nil {
				t.Errorf("after the advised command: %v", err)
			}
		})
	}
}

func TestChmodOfAnotherUsersDirectoryHasItsCondition(t *testing.T) {
	path := filepath.Join(t.TempDir(), "project")
	advice := trustAdvice(path, &trust.Error{Part: trust.Last, Path: path, Owner: uint32(os.Geteuid() + 1), Mode: 0o2775})
	if !strings.HasPrefix(advice, "choose a path of your own, or, if no other user") || !strings.Contains(advice, "sudo chmod go-w") {
		t.Errorf("got the advice %q", advice)
	}
}

func TestNoChmodIsAdvisedForWhatAllUsersNeed(t *testing.T) {
	sticky := t.TempDir()
	err := os.Chmod(sticky, os.ModeSticky|0o777)
	if err != nil {
		t.Fatal(err)
	}
	for _, path := range []string{sticky, os.DevNull} {
		err := Trust(path)
		if !errors.Is(err, ErrUntrusted) || strings.Contains(err.Error(), "chmod") {
			t.Errorf("%s: got the error %v, want a refusal without chmod", path, err)
		}
	}
}
