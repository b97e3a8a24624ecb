package hostcheck

import (
	"context"
	"errors"
	"os"
	"os/exec"

	"github.com/lockerd/lockerd/internal/host/netfs"
)

// Programs checks that an upgrade cannot take the program file away from a running lockersh. A local
// file stays until its last user has ended, but a file server does not know the users on other hosts.
func Programs(ctx context.Context) Result {
	var path, mount string
	err := netfs.Run(ctx, func(*netfs.Task) (err error) {
		path, err = exec.LookPath("lockersh")
		if err != nil {
			path, err = os.Executable() // the programs are installed together
		}
		if err == nil {
			mount, err = netfs.MountOf(path)
		}
		return err
	}, func(netfs.Progress) error { return errors.New("a file server does not answer") })
	switch {
	case err != nil:
		return Limited("check the directories of PATH", "cannot tell where lockersh is installed (%v)", err)
	case mount != "":
		return Limited("install each version into a new folder, or on a local disk",
			"%s is on the network file system %s, where a replaced program file kills the waiting jobs", path, mount)
	}
	return Fine("%s is on a local file system", path)
}
