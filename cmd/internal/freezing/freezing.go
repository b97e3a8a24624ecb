// Package freezing has the code that freezethaw, freezefs, thawfs and lockctl share: exit
// statuses, and functions that turn command-line arguments into the targets of a freeze.
package freezing

import (
	"context"
	"errors"
	"fmt"
	"os/signal"
	"path/filepath"
	"syscall"

	"github.com/lockerd/lockerd/freezer"
	"github.com/lockerd/lockerd/internal/settings/getopt"
)

// Exit statuses of the programs, besides those of package getopt. If sysexits(3) has a status
// for a case, the programs use it.
const (
	ExitFrozen      = 1 // freezefs -q: something is frozen
	ExitNotFrozen   = 1 // thawfs: nothing was frozen
	ExitUnknown     = 65
	ExitNoTarget    = 66
	ExitUnsupported = 69
	ExitNoMemory    = 71
	ExitTempFail    = 75
	ExitThawed      = 76 // freezethaw and freezefs with --wait or --run: thawed too early
	ExitPermission  = 77
)

var (
	// ErrMayNotList is the error for users who may not see what is frozen.
	ErrMayNotList = errors.New("only root may see what is frozen")
	// ErrMayNotThaw is the error for users who may not thaw.
	ErrMayNotThaw = errors.New("only root may thaw")
)

// Statuses maps the errors of package freezer to exit statuses.
var Statuses = []getopt.Status{
	{Of: freezer.ErrPermission, Code: ExitPermission},
	{Of: freezer.ErrProtected, Code: ExitPermission},
	{Of: ErrMayNotList, Code: ExitPermission},
	{Of: ErrMayNotThaw, Code: ExitPermission},
	{Of: freezer.ErrNotFrozen, Code: ExitNotFrozen},
	{Of: freezer.ErrNotMounted, Code: ExitNoTarget},
	{Of: freezer.ErrNotSupported, Code: ExitUnsupported},
	{Of: freezer.ErrUnknown, Code: ExitUnknown},
	{Of: freezer.ErrNoMemory, Code: ExitNoMemory},
	{Of: freezer.ErrOption, Code: getopt.ExitUsage},
	{Of: freezer.ErrOrder, Code: getopt.ExitUsage},
	{Of: freezer.ErrSelf, Code: getopt.ExitUsage},
	{Of: freezer.ErrNoTarget, Code: ExitNoTarget},
	{Of: freezer.ErrAlreadyFrozen, Code: ExitTempFail},
	{Of: freezer.ErrUnstoppable, Code: ExitTempFail},
	{Of: freezer.ErrRestless, Code: ExitTempFail},
	{Of: freezer.ErrHeld, Code: ExitTempFail},
	{Of: freezer.ErrDeadline, Code: ExitTempFail},
	{Of: freezer.ErrThawed, Code: ExitTempFail},
	{Of: freezer.ErrGuardLost, Code: ExitTempFail},
}

// Signals returns a context that ends on SIGHUP, SIGINT or SIGTERM.
func Signals() (ctx context.Context, stop context.CancelFunc) {
	return signal.NotifyContext(context.Background(), syscall.SIGHUP, syscall.SIGINT, syscall.SIGTERM)
}

// Targets returns the targets of a freeze, as the options of a command line select them. The
// cgroups are absolute paths.
func Targets(machine bool, pids, trees, sessions []int, cgroups []string) (all []freezer.Target) {
	if machine {
		all = append(all, freezer.Machine())
	}
	if len(pids) > 0 {
		all = append(all, freezer.Processes(pids...))
	}
	for _, pid := range trees {
		all = append(all, freezer.Tree(pid))
	}
	for _, sid := range sessions {
		all = append(all, freezer.Session(sid))
	}
	for _, dir := range cgroups {
		all = append(all, freezer.Cgroup(dir))
	}
	return all
}

// Mounts returns the absolute paths of the file systems that a command line names. It fails if
// there are none.
func Mounts(words []string) (paths []string, err error) {
	if len(words) == 0 {
		return nil, errors.New("no file system specified")
	}
	for _, w := range words {
		path, err := Path(w)
		if err != nil {
			return nil, fmt.Errorf("file system %q: %w", w, err)
		}
		paths = append(paths, path)
	}
	return paths, nil
}

// Path returns the absolute path of a file name. An empty name is an error; filepath.Abs would
// return the current directory.
func Path(name string) (string, error) {
	if name == "" {
		return "", errors.New("the path is empty")
	}
	return filepath.Abs(name)
}
