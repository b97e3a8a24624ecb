package testenv

import (
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"golang.org/x/sys/unix"
)

// tempChosen tells a test binary that a test has started it, and may have given it a TMPDIR on purpose.
const tempChosen = "TESTENV_TEMP_CHOSEN"

// shortAndPlain matches a path that needs no quotes in a script, and leaves room for a socket. The path
// of a socket has at most 107 bytes (unix(7)), and [testing.T.TempDir] adds up to 79.
var shortAndPlain = regexp.MustCompile(`^/[\w/.-]{1,11}$`)

// PrivateDir is [testing.T.TempDir] for files that no other user may replace, such as checkpoints. With the
// umask 002, the group could write to a plain one.
func PrivateDir(t testing.TB) string {
	t.Helper()
	dir := t.TempDir()
	if err := os.Chmod(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	return dir
}

// chooseTempDir replaces a TMPDIR that does not suit the tests, if the system has a better directory.
func chooseTempDir() {
	if os.Getenv(tempChosen) != "" {
		return
	}
	setenv(tempChosen, "1")
	for _, dir := range []string{filepath.Clean(os.TempDir()), "/tmp", "/var/tmp", "/dev/shm"} {
		if shortAndPlain.MatchString(dir) && protectsFiles(dir) && allowsPrograms(dir) {
			setenv("TMPDIR", dir)
			_ = os.Unsetenv("GOTMPDIR") // package testing would prefer it
			return
		}
	}
}

// protectsFiles reports whether no other user can replace our files below dir, as checkpoints demand.
// It refuses symbolic links, because tests compare their paths with those in /proc.
func protectsFiles(dir string) bool {
	var st unix.Stat_t
	err := unix.Lstat(dir, &st)
	isDir := err == nil && st.Mode&unix.S_IFMT == unix.S_IFDIR
	isOurs := st.Uid == 0 || int(st.Uid) == os.Geteuid()
	isClosed := st.Mode&0o022 == 0 || st.Mode&unix.S_ISVTX != 0
	return isDir && isOurs && isClosed && (dir == "/" || protectsFiles(filepath.Dir(dir)))
}

// allowsPrograms reports whether dir is writable, and is not mounted with noexec.
func allowsPrograms(dir string) bool {
	program, err := os.CreateTemp(dir, "program-")
	if err != nil {
		return false
	}
	defer os.Remove(program.Name())
	defer program.Close()
	err = program.Chmod(0o700)
	return err == nil && unix.Access(program.Name(), unix.X_OK) == nil
}
