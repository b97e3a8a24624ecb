// Package criugrant lets the members of a group run CRIU with CAP_CHECKPOINT_RESTORE, and with no
// other privilege.
//
// The capability cannot be put on CRIU itself. CRIU may be a script that starts a dynamic loader,
// and a loader with a capability would give it to every program. So the grant is a launcher: a copy
// of one of our programs, which has the capability, and which only the group may execute. The
// launcher passes the capability on as an ambient one, and executes the CRIU that a link beside it
// names. See capabilities(7).
//
// The grant does not confine the capability to CRIU, because CRIU runs scripts for its caller.
package criugrant

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/atomicfile"
)

const (
	// Dir is the directory in which the programs look for the grant.
	Dir = "/usr/local/lib/lockerd/grant"

	launcherName = "criu-for-users"
	linkName     = "criu"

	// CAP_CHECKPOINT_RESTORE is in the second word of a set of capabilities.
	capWord = unix.CAP_CHECKPOINT_RESTORE / 32
	capBit  = 1 << (unix.CAP_CHECKPOINT_RESTORE % 32)

	// The file capabilities are a struct vfs_cap_data of linux/capability.h, in little-endian words:
	// the revision, and then a permitted and an inheritable word for each word of a set.
	capAttribute    = "security.capability"
	capRevision2    = 0x02000000
	capSize         = 20
	permittedOffset = 4 + 8*capWord
)

// Launcher returns the path of the launcher in a directory. It takes the arguments of CRIU.
func Launcher(dir string) string { return filepath.Join(dir, launcherName) }

// Install lets the group gid run criu. It replaces an earlier grant in dir. program must call
// [AtLauncher]. The caller must have checked that only root can change dir, program and criu.
func Install(dir, program, criu string, gid int) error {
	from, err := os.Open(program)
	if err != nil {
		return err
	}
	defer from.Close()
	work, err := os.MkdirTemp(dir, ".new-*") // only root can enter it
	if err != nil {
		return err
	}
	defer os.RemoveAll(work)
	err = atomicfile.WriteFunc(Launcher(work), 0o750, func(to io.Writer) error {
		_, err := io.Copy(to, from)
		return err
	})
	if err != nil {
		return err
	}
	if err := os.Chown(Launcher(work), 0, gid); err != nil { // first, because chown removes capabilities
		return err
	}
	var data [capSize]byte
	binary.LittleEndian.PutUint32(data[:], capRevision2)
	binary.LittleEndian.PutUint32(data[permittedOffset:], capBit)
	if err := unix.Setxattr(Launcher(work), capAttribute, data[:], 0); err != nil {
		return fmt.Errorf("give a file in %s a capability: %w; this needs CAP_SETFCAP, and a local file system", dir, err)
	}
	if err := os.Symlink(criu, filepath.Join(work, linkName)); err != nil {
		return err
	}
	for _, name := range []string{linkName, launcherName} {
		if err := os.Rename(filepath.Join(work, name), filepath.Join(dir, name)); err != nil {
			return err
		}
	}
	return atomicfile.SyncDir(dir)
}

// Remove removes the grant in dir. It returns [os.ErrNotExist] if there is none.
func Remove(dir string) error {
	if err := os.Remove(Launcher(dir)); err != nil {
		return err
	}
	if err := os.Remove(filepath.Join(dir, linkName)); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return atomicfile.SyncDir(dir)
}

// AtLauncher must be the first call in main. If this program is a launcher, AtLauncher does not
// return. The name of the file decides that, because the caller chooses argv[0].
func AtLauncher() {
	own, err := os.Executable()
	if err != nil || filepath.Base(own) != launcherName {
		return
	}
	fmt.Fprintf(os.Stderr, "%s: %v\n", own, launch(filepath.Dir(own)))
	os.Exit(1)
}

// launch executes CRIU. It returns only after an error.
func launch(dir string) error {
	runtime.LockOSThread() // capabilities belong to a thread
	criu, err := os.Readlink(filepath.Join(dir, linkName))
	if err != nil {
		return err
	}
	header, sets, err := capabilities()
	if err != nil {
		return err
	}
	// Without the capability, CRIU can still print its version. Check says why it is missing.
	if sets[capWord].Permitted&capBit != 0 {
		sets[capWord].Inheritable |= capBit
		if err := unix.Capset(header, &sets[0]); err != nil {
			return os.NewSyscallError("capset", err)
		}
		if err := unix.Prctl(unix.PR_CAP_AMBIENT, unix.PR_CAP_AMBIENT_RAISE, unix.CAP_CHECKPOINT_RESTORE, 0, 0); err != nil {
			return os.NewSyscallError("raise the ambient capability", err)
		}
	}
	// A checkpoint is given up by a limit on CRIU's file size. The signal for that limit must not kill
	// CRIU, and Go's runtime has replaced the caller's setting.
	signal.Ignore(unix.SIGXFSZ)
	env := []string{"PATH=/usr/sbin:/usr/bin:/sbin:/bin"}
	if cache := os.Getenv("XDG_RUNTIME_DIR"); cache != "" { // CRIU keeps its facts about the kernel there
		env = append(env, "XDG_RUNTIME_DIR="+cache)
	}
	return &os.PathError{Op: "execute", Path: criu, Err: unix.Exec(criu, append([]string{criu}, os.Args[1:]...), env)}
}

func capabilities() (*unix.CapUserHeader, [2]unix.CapUserData, error) {
	header := &unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	var sets [2]unix.CapUserData
	err := unix.Capget(header, &sets[0])
	return header, sets, os.NewSyscallError("capget", err)
}
