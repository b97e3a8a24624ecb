package testjob

import (
	"embed"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/test/testhost"
)

//go:embed scripts
var scripts embed.FS

// A Site is a directory that all hosts share. It has the programs, and a directory for each lock
// with a directory for each job. Several goroutines may use it.
type Site struct{ dir string }

// NewSite makes a site in the directory parent, for jobs under the given locks. Every user may write
// to parts of a site, so parent must be private.
func NewSite(parent, lockersh string, locks ...string) (*Site, error) {
	if err := CheckPrograms(); err != nil {
		return nil, err
	}
	s := &Site{filepath.Join(parent, "jobs")}
	idle := filepath.Join(s.dir, "idle")
	err := errors.Join(s.mkdir(".", 0o755), s.mkdir("bin", 0o755), unix.Mkfifo(idle, 0), os.Chmod(idle, 0o666))
	for name, mode := range map[string]os.FileMode{"job": 0o755, "worker": 0o755, "Makefile": 0o644, "sudoers": 0o440} {
		text, unread := scripts.ReadFile("scripts/" + name)
		err = errors.Join(err, unread, s.write("bin/"+name, text, mode))
	}
	for _, lock := range locks {
		err = errors.Join(err, s.mkdir(lock, 0o755))
		for _, name := range []string{"journal", "flock1", "flock2"} {
			err = errors.Join(err, s.write(lock+"/"+name, nil, 0o666))
		}
	}
	if err == nil {
		_, err = s.Install("lockersh", lockersh, 0o755)
	}
	if err != nil {
		return nil, fmt.Errorf("make a directory for jobs: %w", err)
	}
	return s, nil
}

// Install copies a file to the site, for the user nobody. It returns the copy's path on the hosts.
func (s *Site) Install(name, from string, mode os.FileMode) (string, error) {
	data, err := os.ReadFile(from)
	if err != nil {
		return "", err
	}
	err = errors.Join(s.write("bin/"+name, data, mode), os.Chown(filepath.Join(s.dir, "bin", name), nobody, nobody))
	return filepath.Join(binDir, name), err
}

// Mount makes the site and its rule for sudo visible on a host, and only there.
func (s *Site) Mount(h *testhost.Host) error {
	return h.Within(func() error {
		err := errors.Join(
			os.Mkdir(mountPoint, 0o755),
			unix.Mount(s.dir, mountPoint, "", unix.MS_BIND, ""),
			unix.Mount(binDir+"/sudoers", "/etc/sudoers", "", unix.MS_BIND, ""),
		)
		if err != nil {
			return fmt.Errorf("mount the directory for jobs on %s: %w", h.Name, err)
		}
		return nil
	})
}

// Overlaps returns the judge's verdict on all jobs of a lock so far.
func (s *Site) Overlaps(lock string) ([]Overlap, error) {
	journal, err := os.ReadFile(filepath.Join(s.dir, lock, "journal"))
	return judge(string(journal)), err
}

// mkdir and write set the mode whatever the umask is.
func (s *Site) mkdir(name string, mode os.FileMode) error {
	path := filepath.Join(s.dir, name)
	return errors.Join(os.Mkdir(path, mode), os.Chmod(path, mode))
}

func (s *Site) write(name string, data []byte, mode os.FileMode) error {
	// A child that is forked while the file is open would make a program unusable for a moment (ETXTBSY).
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	path := filepath.Join(s.dir, name)
	return errors.Join(os.WriteFile(path, data, mode), os.Chmod(path, mode))
}
