package main

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/freezer/checkpoint"
	"github.com/lockerd/lockerd/internal/procfs"
)

// A purpose is something that a user wants to do on this host. doctor checks what each one needs.
const (
	forProcesses   = "freeze"
	forFileSystems = "fsfreeze"
	forCheckpoints = "checkpoint"
	forOrders      = "orders"
)

var purposes = []string{forProcesses, forFileSystems, forCheckpoints, forOrders}

// States of a check.
const (
	checkFine    = "ok"
	checkLimited = "limited" // it works, but not for everything
	checkMissing = "missing"
)

// check is one requirement, such as root or CRIU, together with the result of checking it.
type check struct {
	Name  string   `json:"check"`
	For   []string `json:"for"`
	State string   `json:"state"`
	Found string   `json:"found,omitempty"`
	Do    string   `json:"do,omitempty"` // advice for the user, unless State is checkFine

	look func(context.Context, *check) // does the check, and sets State, Found and Do
}

func (c *check) fine(format string, args ...any) {
	c.State, c.Found = checkFine, fmt.Sprintf(format, args...)
}

func (c *check) missing(do, format string, args ...any) {
	c.State, c.Found, c.Do = checkMissing, fmt.Sprintf(format, args...), do
}

func (c *check) limited(do, format string, args ...any) {
	c.missing(do, format, args...)
	c.State = checkLimited
}

func (p *program) doctorCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "doctor [PURPOSE]... | doctor NODE",
		Short: "Check what this host lacks for freezes, checkpoints and orders, or the health of a node",
		Long: `doctor checks what this host needs, and says what to do if something is missing. It changes
nothing. To test checkpoints, it starts a small process of its own, and checkpoints and
restarts it.

PURPOSE is freeze, fsfreeze, checkpoint or orders. Without it, doctor checks for all of them.

With the name of a node, doctor shows that node's health checks, as lockctl status would on its
host. The exit status is then 1 if the node has a warning or a worse problem.

The state "limited" means that something works, but not in all cases.

Exit status: 0 if nothing is missing, 1 if something is, 64 for a wrong option or purpose.`,
		Example: `  lockctl doctor
  lockctl doctor checkpoint
  lockctl doctor n7
  lockctl doctor --json | jq -r '.checks[] | select(.state == "missing") | .do'`,
		ValidArgs: purposes,
		RunE: func(cmd *cobra.Command, args []string) error {
			wrong := cobra.OnlyValidArgs(cmd, args)
			if wrong == nil {
				return p.doctor(cmd.Context(), args)
			}
			if len(args) > 1 {
				return wrong
			}
			var members []api.Member
			_ = p.get(cmd.Context(), "/v1/members", &members) // without an answer, the list stays empty
			if nodes := memberNames(members); !slices.Contains(nodes, args[0]) {
				return fmt.Errorf("%q is neither a purpose nor a live node that %s knows%s", args[0], p.where(), suggest(args[0], append(nodes, purposes...)))
			}
			s, err := show(cmd, p, "/v1/status", url.Values{"node": args}, nil, p.printStatus)
			if err == nil && !healthy(s) {
				err = exitStatus(exitRefused)
			}
			return err
		},
	}
}

func (p *program) doctor(ctx context.Context, wanted []string) error {
	if len(wanted) == 0 {
		wanted = purposes
	}
	var all struct {
		Checks []check `json:"checks"`
	}
	missing := 0
	for _, c := range p.checks() {
		if !slices.ContainsFunc(c.For, func(s string) bool { return slices.Contains(wanted, s) }) {
			continue
		}
		c.look(ctx, &c)
		if ctx.Err() != nil {
			return context.Cause(ctx) // a signal may have cut the check short, so discard its result
		}
		if c.State == checkMissing {
			missing++
		}
		all.Checks = append(all.Checks, c)
	}
	if p.json {
		if err := p.printJSON(all); err != nil {
			return err
		}
	} else {
		w := p.wideColumns()
		fmt.Fprintln(w, "CHECK\tFOR\tSTATE\tFOUND")
		for _, c := range all.Checks {
			text := plain(c.Found)
			if c.Do != "" {
				text += ": " + plain(c.Do)
			}
			fmt.Fprintf(w, "%s\t%s\t%s\t%s\n", c.Name, strings.Join(c.For, ","), c.State, text)
		}
		w.Flush()
	}
	if p.out.Err == nil && missing > 0 {
		return exitStatus(exitRefused)
	}
	return nil
}

// checks returns all checks, in the order of the output.
func (p *program) checks() []check {
	return []check{
		{Name: "root", For: []string{forProcesses, forFileSystems, forCheckpoints}, look: checkRoot},
		{Name: "proc", For: []string{forProcesses, forFileSystems, forCheckpoints}, look: checkProc},
		{Name: "pidfd", For: []string{forProcesses, forCheckpoints}, look: checkPIDFD},
		{Name: "cgroups", For: []string{forProcesses}, look: checkCgroups},
		{Name: "file systems", For: []string{forFileSystems}, look: checkFileSystems},
		{Name: "capability", For: []string{forCheckpoints}, look: checkCapability},
		{Name: "session", For: []string{forCheckpoints}, look: checkSession},
		{Name: "criu", For: []string{forCheckpoints}, look: checkCRIU},
		{Name: "preflight", For: []string{forCheckpoints}, look: checkPreflight},
		{Name: "lockerd", For: []string{forOrders}, look: p.checkNode},
		{Name: "admin", For: []string{forOrders}, look: p.checkAdmin},
	}
}

func checkRoot(_ context.Context, c *check) {
	if uid := os.Geteuid(); uid != 0 {
		c.missing("run lockctl doctor as root; lockerd with --executors, and cr_checkpoint, need root too", "lockctl runs as user %d", uid)
		return
	}
	c.fine("lockctl runs as root")
}

func checkProc(_ context.Context, c *check) {
	if procfs.Check() != nil {
		c.missing("mount -t proc proc /proc", "/proc does not show our pid namespace")
		return
	}
	c.fine("/proc shows our pid namespace")
}

func checkPIDFD(_ context.Context, c *check) {
	fd, err := unix.PidfdOpen(os.Getpid(), 0)
	if err == nil {
		err = unix.PidfdSendSignal(fd, 0, nil, 0)
		_ = unix.Close(fd)
	}
	if err != nil {
		c.missing("use Linux 5.3 or later, and let containers call pidfd_open", "no pidfds (%v)", err)
		return
	}
	c.fine("the kernel has pidfds")
}

func checkCgroups(_ context.Context, c *check) {
	mounts, err := procfs.Self.Mounts()
	if err != nil {
		c.missing("mount -t proc proc /proc", "%v", err)
		return
	}
	i := slices.IndexFunc(mounts, func(m procfs.Mount) bool { return m.Type == "cgroup2" })
	if i < 0 {
		c.limited("mount -t cgroup2 none /sys/fs/cgroup; processes can also be frozen without cgroups", "no cgroups of version 2 are mounted")
		return
	}
	at := mounts[i].Point
	// The root cgroup has no cgroup.freeze, so look one level below as well.
	found, _ := filepath.Glob(filepath.Join(at, "cgroup.freeze"))
	if len(found) == 0 {
		found, _ = filepath.Glob(filepath.Join(at, "*", "cgroup.freeze"))
	}
	if len(found) == 0 {
		c.limited("make a cgroup below it (this needs Linux 5.2 or later); processes can also be frozen without cgroups", "%s has no cgroup that can be frozen", at)
		return
	}
	c.fine("%s", at)
}

// freezable are file system types that support FIFREEZE (ioctl_fs(2)).
var freezable = []string{"ext2", "ext3", "ext4", "xfs", "btrfs", "f2fs", "jfs", "nilfs2", "gfs2", "bcachefs"}

func checkFileSystems(_ context.Context, c *check) {
	mounts, err := procfs.Self.Mounts()
	if err != nil {
		c.missing("mount -t proc proc /proc", "%v", err)
		return
	}
	var found []string
	for _, m := range mounts {
		if slices.Contains(freezable, m.Type) {
			found = append(found, m.Point+" ("+m.Type+")")
		}
	}
	if len(found) == 0 {
		c.missing("put the data on ext4, xfs or btrfs", "no file system that can be frozen is mounted")
		return
	}
	const most = 5
	more := ""
	if len(found) > most {
		more = fmt.Sprintf(" and %d more", len(found)-most)
		found = found[:most]
	}
	c.fine("%s%s", strings.Join(found, ", "), more)
}

func checkCapability(_ context.Context, c *check) {
	var data [2]unix.CapUserData
	header := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	if err := unix.Capget(&header, &data[0]); err != nil {
		c.missing("run lockctl doctor as root", "capget: %v", err)
		return
	}
	has := func(bit int) bool { return data[bit/32].Effective&(1<<(bit%32)) != 0 }
	switch {
	case !has(unix.CAP_SYS_ADMIN) || !has(unix.CAP_SYS_PTRACE):
		c.missing("run lockctl doctor as root; a container also needs both capabilities", "no CAP_SYS_ADMIN or no CAP_SYS_PTRACE")
	case !has(unix.CAP_SYS_RESOURCE):
		c.limited("give the container CAP_SYS_RESOURCE", "only root's processes can be checkpointed")
	default:
		c.fine("processes of all users")
	}
}

func checkSession(_ context.Context, c *check) {
	if sid, err := unix.Getsid(0); err != nil || sid == 0 {
		c.limited("start jobs with setsid", "this session began outside this pid namespace, so its processes cannot be checkpointed")
		return
	}
	c.fine("this session began in this pid namespace")
}

func checkCRIU(ctx context.Context, c *check) {
	criu, err := checkpoint.Find(ctx)
	if err != nil {
		c.missing("run scripts/install-criu, or set the path of CRIU 4.2 or later in "+checkpoint.CRIUVariable, "%v", err)
		return
	}
	c.fine("%s is %s", criu.Path, criu.Version)
}

func checkPreflight(ctx context.Context, c *check) {
	criu, err := checkpoint.Find(ctx)
	if err != nil {
		c.missing("install CRIU first", "not tried")
		return
	}
	switch err := criu.Preflight(ctx); {
	case errors.Is(err, checkpoint.ErrNoRight):
		c.missing("run lockctl doctor as root", "not tried")
	case err != nil:
		c.missing("see `criu check` for what the kernel lacks", "%v", err)
	default:
		c.fine("a test process was checkpointed and restarted")
	}
}

func (p *program) checkNode(ctx context.Context, c *check) {
	var s api.Status
	switch err := p.get(ctx, "/v1/status", &s); {
	case err != nil:
		c.missing("start lockerd", "%v", err)
	case !s.Ready:
		c.missing("see lockctl status", "%s is not ready (%s)", s.Name, s.Reason)
	default:
		c.fine("%s (%s) at %s", s.Name, s.Role, p.where())
	}
}

// checkAdmin checks that this host's node answers at its admin socket, to which lockctl sends
// orders. It also checks that the node has executors.
func (p *program) checkAdmin(ctx context.Context, c *check) {
	admin := *p
	admin.socket = p.admin
	var s api.Status
	switch err := admin.get(ctx, "/v1/status", &s); {
	case err != nil:
		c.missing(adminAdvice(err, os.Geteuid()), "%v", err)
	case !s.Executors:
		c.limited("start it with --executors procs,fs", "%s accepts orders for other hosts, but cannot carry out any itself", s.Name)
	default:
		c.fine("%s can carry out orders", s.Name)
	}
}

// adminAdvice says what the user can do about an error of the admin socket.
func adminAdvice(err error, uid int) string {
	switch {
	case errors.Is(err, errRefused):
		return "run lockctl doctor as root"
	case uid != 0:
		return "start lockerd here, or, if it runs as another user, run lockctl doctor as root"
	}
	return "start lockerd here"
}
