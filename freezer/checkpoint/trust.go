package checkpoint

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/freezer/internal/trust"
	"github.com/lockerd/lockerd/internal/rules/jsonname"
	"github.com/lockerd/lockerd/internal/rules/shellword"
)

// ErrUntrusted says that a context file could have been written by a user who is neither root nor
// the current user. A restart would run that user's code with our rights.
var ErrUntrusted = errors.New("another user could have written it")

// fromTrust turns an error of package trust into one of this package.
func fromTrust(path string, err error) error {
	if step, refused := errors.AsType[*trust.Error](err); refused {
		return fail(Args, syscall.EPERM, "%s: %w: %v; %s", path, ErrUntrusted, err, trustAdvice(path, step))
	}
	if e, ok := errors.AsType[*os.SyscallError](err); ok && e.Syscall == "getwd" {
		return classify(err, "find the working directory")
	}
	return err
}

// trustAdvice says how to make a path trusted, given its first refused step. With the umask 002, all of a
// user's directories are writable for the group, so the command covers the later steps too.
func trustAdvice(path string, first *trust.Error) string {
	switch {
	case isPublic(path):
		return "choose a path of your own"
	case first.Foreign && rootless():
		return "use chown and chmod so that only you can write it"
	case first.Foreign:
		return "use chown and chmod so that only root can write it"
	}
	steps := []*trust.Error{first}
	if first.Part != trust.Last {
		steps = append(steps, trust.Writable(path, os.Geteuid())...)
	}
	advice := `run "chmod go-w %s"`
	var words []string
	for _, step := range steps {
		if int(step.Owner) != os.Geteuid() {
			advice = `choose a path of your own, or, if no other user needs to write there, run "sudo chmod go-w %s"`
		}
		words = append(words, shellword.Last(jsonname.Encode(step.Path)))
	}
	slices.Sort(words)
	return fmt.Sprintf(advice, strings.Join(slices.Compact(words), " "))
}

// isPublic reports whether other users may need to write to a path, as to /tmp or /dev/null. A chmod would break the host.
func isPublic(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.Mode()&(os.ModeSticky|os.ModeDevice) != 0
}

// Trust returns [ErrUntrusted] if anybody but root and the current user can write, replace or
// rename the file at path. Each directory and symbolic link on the way, and the file itself, must
// belong to one of these two. Group and others must not be able to write to the directories or the
// file. A sticky directory is an exception: others may write to it, because they can replace or
// rename only their own files there.
func Trust(path string) error {
	return fromTrust(path, trust.Path(path, os.Geteuid()))
}

// openTrusted opens a file, unless another user could have written it (see [Trust]).
func openTrusted(path string) (*os.File, error) {
	pathFD, st, err := trust.Open(path, os.Geteuid())
	if err != nil {
		return nil, fromTrust(path, err)
	}
	defer unix.Close(pathFD)
	switch st.Mode & unix.S_IFMT {
	case unix.S_IFREG:
	case unix.S_IFDIR:
		return nil, &os.PathError{Op: "read", Path: path, Err: unix.EISDIR}
	default: // opening a FIFO or a device may block, or have side effects
		return nil, fail(Args, syscall.EINVAL, "%s is not a regular file: open it, and pass its descriptor instead", path)
	}
	fd, err := unix.Open(fmt.Sprintf("/proc/self/fd/%d", pathFD), unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, &os.PathError{Op: "open", Path: path, Err: err}
	}
	return os.NewFile(uintptr(fd), path), nil
}

// trustReader checks a file that the caller has opened. It checks only the file itself: the
// caller is responsible for the path.
func trustReader(r io.Reader) error {
	f, ok := r.(*os.File)
	if !ok {
		return nil
	}
	var st unix.Stat_t
	if err := unix.Fstat(int(f.Fd()), &st); err != nil || st.Mode&unix.S_IFMT != unix.S_IFREG {
		return nil
	}
	path, _ := os.Readlink(fmt.Sprintf("/proc/self/fd/%d", f.Fd())) // the name of an inherited file is no path
	return fromTrust(f.Name(), trust.File(cmp.Or(path, f.Name()), &st, os.Geteuid()))
}
