package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/lockerd/lockerd/freezer/checkpoint"
	"github.com/lockerd/lockerd/internal/holding/batch"
	"github.com/lockerd/lockerd/internal/host/criugrant"
)

func (p *program) allowCommand() *cobra.Command {
	var dir string
	var revoke bool
	c := &cobra.Command{
		Use:   "allow-checkpoints GROUP | allow-checkpoints --revoke",
		Short: "Let the users of a group checkpoint their own jobs on this host",
		Long: `allow-checkpoints lets the members of GROUP run CRIU with the capability CAP_CHECKPOINT_RESTORE.
They can then use lockersh --checkpoint, cr_checkpoint and cr_restart for their own processes. Run
it as root on each host, after you have installed CRIU. It needs no lockerd.

GROUP is a name or a number. A host has one such group, so a second call replaces the first.

Jobs get no capability. But a member can use this one for other programs too: to choose the pid of a
new process, and to change which program /proc/PID/exe shows for it.`,
		Example: `  sudo lockctl allow-checkpoints batch
  sudo lockctl allow-checkpoints --revoke`,
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			if revoke && len(args) != 0 || !revoke && len(args) != 1 {
				return errors.New("allow-checkpoints takes either one group or --revoke")
			}
			if dir, err = filepath.Abs(dir); err != nil {
				return err
			}
			switch {
			case os.Geteuid() != 0:
				err = errors.New("only root can decide who may checkpoint: run this with sudo")
			case revoke:
				err = p.revokeCheckpoints(dir)
			default:
				err = p.allowCheckpoints(cmd.Context(), dir, args[0])
			}
			if err != nil {
				return fmt.Errorf("%w: %w", errRefused, err)
			}
			return nil
		},
	}
	c.Flags().StringVar(&dir, "dir", criugrant.Dir, "`directory` for the program that has the capability; with another one, users must set $"+checkpoint.CRIUVariable)
	c.Flags().BoolVar(&revoke, "revoke", false, "take the right away; running jobs go on, but their checkpoints fail")
	return c
}

func (p *program) revokeCheckpoints(dir string) error {
	err := criugrant.Remove(dir)
	if errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("%s has no grant", dir)
	}
	return err
}

func (p *program) allowCheckpoints(ctx context.Context, dir, group string) error {
	gid, err := groupID(ctx, group)
	if err != nil {
		return err
	}
	if lack := criugrant.Kernel(); lack != nil {
		return lack
	}
	criu, err := checkpoint.Find(ctx)
	if err != nil {
		return err
	}
	if criu.Path, err = filepath.Abs(criu.Path); err != nil {
		return err
	}
	launcher := criugrant.Launcher(dir)
	if filepath.Base(criu.Path) == filepath.Base(launcher) {
		return fmt.Errorf("%s names a grant: set it to CRIU itself, or unset it", checkpoint.CRIUVariable)
	}
	part, err := batch.Find()
	if err != nil {
		return err
	}
	defer syscall.Umask(syscall.Umask(0o022))
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	if err := cmp.Or(checkpoint.Trust(dir), checkpoint.Trust(criu.Path)); err != nil {
		return err
	}
	if err := runAsMember(ctx, criu.Path, gid); err != nil {
		return fmt.Errorf("%w: install CRIU where all users can read it, with scripts/install-criu %s", err, checkpoint.SystemPrefix)
	}
	if err := criugrant.Install(dir, part, criu.Path, int(gid)); err != nil {
		return err
	}
	if err := runAsMember(ctx, launcher, gid); err != nil {
		return errors.Join(fmt.Errorf("%w: let all users enter %s", err, dir), criugrant.Remove(dir))
	}
	for _, lack := range []*criugrant.Lack{criugrant.Granted(launcher), criugrant.Yama()} {
		if lack != nil {
			fmt.Fprintf(p.errs, "lockctl: warning: %v\n", lack)
		}
	}
	if p.json {
		return json.NewEncoder(p.out).Encode(map[string]any{"gid": gid, "criu": launcher})
	}
	fmt.Fprintf(p.out, "The group %s may now checkpoint its jobs, with %s.\nTo test that, run lockctl doctor checkpoint as one of its members.\n", plain(group), plain(launcher))
	return nil
}

// nobody is the user id that owns no files.
const nobody = 65534

// runAsMember checks that a member of the group can run a CRIU.
func runAsMember(ctx context.Context, criu string, gid uint32) error {
	cmd := exec.CommandContext(ctx, criu, "--version")
	cmd.Dir = "/"
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: nobody, Gid: gid}}
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("the group cannot run %s (%w)", criu, err)
	}
	return nil
}

// groupID reads a group's number or name.
func groupID(ctx context.Context, group string) (uint32, error) {
	number := group
	if g, err := user.LookupGroup(group); err == nil {
		number = g.Gid
	} else if out, err := exec.CommandContext(ctx, "getent", "group", "--", group).Output(); err == nil {
		// Without cgo, package user does not know the groups of a directory such as LDAP.
		if fields := strings.Split(string(out), ":"); len(fields) > 2 {
			number = fields[2]
		}
	}
	gid, err := strconv.ParseUint(number, 10, 32)
	if err != nil || gid == math.MaxUint32 {
		return 0, fmt.Errorf("there is no group %q: create it with groupadd, or give a number", group)
	}
	return uint32(gid), nil
}
