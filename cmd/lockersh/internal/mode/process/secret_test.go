package process

import (
	"bytes"
	"os"
	"sync"
	"syscall"
	"testing"

	"github.com/lockerd/lockerd/pidprobe"
)

func TestParallelCallsShareOnePrivateKey(t *testing.T) {
	dir := t.TempDir()
	var keys [8][]byte
	var calls sync.WaitGroup
	for i := range keys {
		calls.Go(func() { keys[i] = keyIn(dir) })
	}
	calls.Wait()
	for _, key := range keys {
		if key == nil || !bytes.Equal(key, keys[0]) {
			t.Fatalf("got the keys %x", keys)
		}
	}
	files, _ := os.ReadDir(dir)
	info, err := os.Stat(keyPath(dir))
	if len(files) != 1 || err != nil || info.Mode().Perm()&0o077 != 0 {
		t.Errorf("got %v, %v, %v; want one private file", files, info, err)
	}
	if key := keyIn(t.TempDir(), dir); !bytes.Equal(key, keys[0]) {
		t.Error("a call that can write to a better place has another key")
	}
}

func TestKeyThatOthersMayKnowIsNotUsed(t *testing.T) {
	planted := bytes.Repeat([]byte{'k'}, keySize)
	write := func(path string) error { return os.WriteFile(path, planted, 0o600) }
	plants := map[string]func(path string) error{
		"readable": func(path string) error { _ = write(path); return os.Chmod(path, 0o644) },
		"link":     func(path string) error { _ = write(path + "2"); return os.Symlink(path+"2", path) },
		"pipe":     func(path string) error { return syscall.Mkfifo(path, 0o600) },
		"empty":    func(path string) error { return os.WriteFile(path, nil, 0o600) },
	}
	if os.Geteuid() == 0 {
		plants["foreign"] = func(path string) error { _ = write(path); return os.Chown(path, 4100, 4100) }
	}
	for name, plant := range plants {
		t.Run(name, func(t *testing.T) {
			first, second := t.TempDir(), t.TempDir()
			err := plant(keyPath(first))
			if err != nil {
				t.Skip(err)
			}
			if key := keyIn(first, second); key == nil || !bytes.Equal(key, readKey(keyPath(second))) {
				t.Errorf("got %q, want a key from the next place", key)
			}
		})
	}
}

func TestSecretBelongsToOneProcessWhateverTheVariablesSay(t *testing.T) {
	defer func(places []string) { keyPlaces = places }(keyPlaces)
	keyPlaces = []string{t.TempDir()}
	p := pidprobe.Process{PID: 7, Start: 9}
	secret := secretOf(p)
	for _, name := range []string{"HOME", "USER", "TMPDIR", "XDG_RUNTIME_DIR"} {
		t.Setenv(name, "/other")
	}
	if secret == [16]byte{} || secretOf(p) != secret || secretOf(pidprobe.Process{PID: 7, Start: 10}) == secret {
		t.Error("the secret is missing, has changed, or also serves another process")
	}
}
