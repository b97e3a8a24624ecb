package process

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"syscall"

	"github.com/lockerd/lockerd/internal/host/account"
	"github.com/lockerd/lockerd/pidprobe"
)

// This file has the secret with which a script proves its holds to a node that cannot see its uid. Each user has one
// small key file on a host, and the secret of each process follows from that key. So no call leaves anything to clean up.

const keySize = 32

// keyPlaces are the directories for the key, the best one first. They are in memory, and neither PrivateTmp nor a
// variable changes them. Only root can write to /run/lock on some systems. logind may clean /dev/shm at a logout
// (RemoveIPC in logind.conf(5)).
var keyPlaces = []string{"/run/lock", "/dev/shm"}

// secretOf returns this user's secret for the holds of a process. It is zero if the user can keep no key.
// The key is made once, in the first of keyPlaces that allows it, or else in the home directory from getent passwd.
// If the key file is removed, the script's next --for at its own node gives the hold a new secret.
func secretOf(p pidprobe.Process) [16]byte {
	key := keyIn(keyPlaces...)
	if key == nil { // the home comes last, because its file server may hang
		key = keyInHome()
	}
	if key == nil {
		return [16]byte{}
	}
	mac, id := hmac.New(sha256.New, key), requestID(p, nil)
	mac.Write(id[:])
	return [16]byte(mac.Sum(nil))
}

func keyInHome() []byte {
	home := account.ListedHome()
	if !account.Owns(home) {
		return nil
	}
	return keyIn(home)
}

// keyIn returns this user's key from one of the directories, or nil. It makes a key only if none has one, because an
// earlier call may have been unable to write to the first.
func keyIn(dirs ...string) []byte {
	for _, dir := range dirs {
		key := readKey(keyPath(dir))
		if key != nil {
			return key
		}
	}
	for _, dir := range dirs {
		makeKey(keyPath(dir))
		key := readKey(keyPath(dir))
		if key != nil {
			return key
		}
	}
	return nil
}

func keyPath(dir string) string {
	return filepath.Join(dir, ".lockersh-for-"+strconv.Itoa(os.Geteuid()))
}

// readKey returns nil unless the file is a whole key that no other user can read. Anybody may have put something at its path.
func readKey(path string) []byte {
	f, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NOFOLLOW|syscall.O_NONBLOCK, 0)
	if err != nil {
		return nil
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return nil
	}
	isPrivate := int(info.Sys().(*syscall.Stat_t).Uid) == os.Geteuid() && info.Mode().Perm()&0o077 == 0
	if !isPrivate || !info.Mode().IsRegular() || info.Size() != keySize {
		return nil
	}
	key := make([]byte, keySize)
	_, err = io.ReadFull(f, key)
	if err != nil {
		return nil
	}
	return key
}

// makeKey puts a new key at a free path. Parallel calls all get the first one's key, and never see a part of it.
// readKey tells whether there is one.
func makeKey(path string) {
	f, err := os.CreateTemp(filepath.Dir(path), filepath.Base(path)+".")
	if err != nil {
		return
	}
	defer os.Remove(f.Name())
	key := make([]byte, keySize)
	rand.Read(key)
	_, writeErr := f.Write(key)
	err = f.Close()
	if writeErr == nil && err == nil {
		_ = os.Link(f.Name(), path)
	}
}
