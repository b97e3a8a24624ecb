package docker

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

const (
	// dirVariable names the place for the job's socket, for a sandbox that hides the usual ones.
	dirVariable = "LOCKERSH_SOCKET_DIR"
	// maxPlace leaves room for our names in the 107 bytes of a socket's path (unix(7)).
	maxPlace = 60
)

// places are the directories for the job's socket, the best one first. TMPDIR is not among them, because
// it belongs to the job. At a user's logout, logind removes that user's files in /dev/shm (RemoveIPC in
// logind.conf(5)). A sandbox gives its programs a /tmp of their own.
var places = []string{"/run", "/run/lock", "/dev/shm", "/tmp"}

// MakeDir makes a new directory for Setup.Dir. Its name begins with a dot, so that "rm -rf *" misses it.
func MakeDir() (dir string, err error) {
	tried := places
	if place := os.Getenv(dirVariable); place != "" {
		unfit := func(r rune) bool { return r <= ' ' || r > '~' || strings.ContainsRune("%?#:", r) } // for a URL
		if len(place) > maxPlace || !filepath.IsAbs(place) || strings.ContainsFunc(place, unfit) {
			return "", fmt.Errorf("%s must be an absolute path of at most %d plain characters", dirVariable, maxPlace)
		}
		tried = []string{filepath.Clean(place)}
	}
	for _, place := range tried {
		dir, err = os.MkdirTemp(place, ".lockersh-docker-")
		if err == nil {
			return dir, nil
		}
	}
	return "", fmt.Errorf("cannot make the job's socket: %w; set %s to a directory that you can write", err, dirVariable)
}
