package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/lockerd/lockerd/client/admin"
	"github.com/lockerd/lockerd/cmd/internal/hostcheck"
	"github.com/lockerd/lockerd/internal/settings/explain"
)

// A purpose is something that a user wants to do on this host. doctor checks what each one needs.
const (
	forJobs        = "jobs"
	forProcesses   = "freeze"
	forFileSystems = "fsfreeze"
	forCheckpoints = "checkpoint"
	forOrders      = "orders"
)

var purposes = []string{forJobs, forProcesses, forFileSystems, forCheckpoints, forOrders}

// check is one requirement, such as root or CRIU, together with the result of checking it.
type check struct {
	Name string   `json:"check"`
	For  []string `json:"for"`
	hostcheck.Result

	look func(context.Context) hostcheck.Result
}

func (p *program) doctorCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "doctor [PURPOSE]... | doctor NODE",
		Short: "Check what this host lacks for jobs, freezes, checkpoints and orders, or the health of a node",
		Long: `doctor checks what this host needs, and says what to do if something is missing. It changes
nothing. To test checkpoints, it starts a small process of its own, and checkpoints and
restarts it.

PURPOSE is jobs, freeze, fsfreeze, checkpoint or orders. Without it, doctor checks for all of them.
For jobs, doctor says what lockersh can promise: run it as the user of the jobs, and in their
unit or container. Check for checkpoints in the same way.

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
			members, _ := ask(cmd.Context(), p, (*admin.Client).Members) // without an answer, the list stays empty
			if nodes := memberNames(members); !slices.Contains(nodes, args[0]) {
				return fmt.Errorf("%q is neither a purpose nor a live node that %s knows%s", args[0], p.where(), suggest(args[0], append(nodes, purposes...)))
			}
			s, err := show(cmd, p, with((*admin.Client).StatusOf, args[0]), p.printStatus)
			if err == nil && !explain.Healthy(s) {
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
		c.Result = c.look(ctx)
		if ctx.Err() != nil {
			return context.Cause(ctx) // a signal may have cut the check short, so discard its result
		}
		if c.State == hostcheck.StateMissing {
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
		{Name: "tree", For: []string{forJobs}, look: hostcheck.Tree},
		{Name: "pause", For: []string{forJobs}, look: hostcheck.Pause},
		{Name: "deadline", For: []string{forJobs}, look: hostcheck.Deadline},
		{Name: "deaths", For: []string{forJobs}, look: hostcheck.Deaths},
		{Name: "waits", For: []string{forJobs}, look: hostcheck.Waits},
		{Name: "signals", For: []string{forJobs}, look: hostcheck.Signals},
		{Name: "peers", For: []string{forJobs}, look: hostcheck.Peers},
		{Name: "mounts", For: []string{forJobs}, look: hostcheck.Mounts},
		{Name: "programs", For: []string{forJobs}, look: hostcheck.Programs},
		{Name: "move-after", For: []string{forJobs}, look: p.checkMoveRules},
		{Name: "root", For: []string{forProcesses, forFileSystems}, look: hostcheck.Root},
		{Name: "proc", For: []string{forProcesses, forFileSystems, forCheckpoints}, look: hostcheck.Proc},
		{Name: "pidfd", For: []string{forProcesses, forCheckpoints}, look: hostcheck.PIDFD},
		{Name: "cgroups", For: []string{forProcesses}, look: hostcheck.Cgroups},
		{Name: "file systems", For: []string{forFileSystems}, look: hostcheck.FileSystems},
		{Name: "capability", For: []string{forCheckpoints}, look: hostcheck.Capability},
		{Name: "kernel", For: []string{forCheckpoints}, look: hostcheck.Kernel},
		{Name: "yama", For: []string{forCheckpoints}, look: hostcheck.Yama},
		{Name: "session", For: []string{forCheckpoints}, look: hostcheck.Session},
		{Name: "criu", For: []string{forCheckpoints}, look: hostcheck.CRIU},
		{Name: "preflight", For: []string{forCheckpoints}, look: hostcheck.Preflight},
		{Name: "clock", For: []string{forCheckpoints}, look: hostcheck.Clock},
		{Name: "lockerd", For: []string{forOrders}, look: p.checkNode},
		{Name: "admin", For: []string{forOrders}, look: p.checkAdmin},
	}
}

func (p *program) checkNode(ctx context.Context) hostcheck.Result {
	switch s, err := ask(ctx, p, (*admin.Client).Status); {
	case err != nil:
		return hostcheck.Missing("start lockerd", "%v", err)
	case !s.Ready:
		return hostcheck.Missing("see lockctl status", "%s is not ready (%s)", s.Name, s.Reason)
	default:
		return hostcheck.Fine("%s (%s) at %s", s.Name, s.Role, p.where())
	}
}

// checkMoveRules lists the lock rules with move-after. Jobs need neither these rules nor a node that answers now.
func (p *program) checkMoveRules(ctx context.Context) hostcheck.Result {
	s, err := ask(ctx, p, (*admin.Client).Status)
	if err != nil {
		return hostcheck.Limited("see lockctl status", "the lock rules are unknown: %v", err)
	}
	return hostcheck.Fine("%s", explain.MoveRules(s))
}

// checkAdmin checks that this host's node answers at its admin socket, to which lockctl sends
// orders. It also checks that the node has executors.
func (p *program) checkAdmin(ctx context.Context) hostcheck.Result {
	switch s, err := p.statusWithin(ctx, p.admin, p.timeout); {
	case err != nil:
		return hostcheck.Missing(adminAdvice(err, os.Geteuid()), "%v", err)
	case !s.Executors:
		return hostcheck.Limited("start it with --executors procs,fs", "%s accepts orders, but cannot carry out any itself", s.Name)
	default:
		return hostcheck.Fine("%s can carry out orders", s.Name)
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
