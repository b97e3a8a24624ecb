package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/lockerd/lockerd/client/admin"
	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/settings/getopt"
)

// The commands that freeze, thaw, checkpoint and restart use this host's admin socket by default. They fail if that socket
// and the configured addresses belong to different clusters. The user must then choose one cluster with --addr or --admin.

// isRoot is a variable for the tests.
var isRoot = os.Geteuid() == 0

// hungTime bounds the wait for a sign of life from this host's node, if the node of another host has answered. The
// reason for that may be that this host's node hangs.
const hungTime = 400 * time.Millisecond

// A scope says whether a command must reach the node at --addr itself, or any node of its cluster.
type scope bool

const (
	sameNode    scope = false
	sameCluster scope = true
)

// demotion says that root goes on without an admin socket, and so may have only an ordinary user's rights.
type demotion struct {
	cause    string // empty if lockctl is not demoted
	hung     bool   // a node has not answered in time
	filtered bool   // lock rules may hide locks from lockctl
	told     bool   // the user has got a warning
}

// findAdminSocket calls chooseAdminSocket, and warns root if the command may miss something without that socket.
// A host without a node never has one, so that alone is no reason for a warning.
// It warns if list rules may hide locks from root, or if this host's node has not answered in time.
func (p *program) findAdminSocket(cmd *cobra.Command, in scope) {
	p.chooseAdminSocket(cmd.Context(), in)
	d := &p.demotion
	switch {
	case d.told:
	case d.filtered:
		d.told = true
		fmt.Fprintf(p.errs, "lockctl: warning: lock rules may hide some locks, because %s\n", d.cause)
	case d.hung:
		d.told = true
		fmt.Fprintf(p.errs, "lockctl: warning: this command may have only an ordinary user's rights, because %s\n", d.cause)
	}
}

// chooseAdminSocket makes lockctl use an admin socket on this host instead of --addr, if the user may
// use that socket. If root gets none, it sets p.demotion.
func (p *program) chooseAdminSocket(ctx context.Context, in scope) {
	if p.socket != "" || p.roleChosen() {
		return
	}
	o, err := p.options()
	if err != nil {
		return // the command's own request reports the error
	}
	if len(o.Addrs) != 1 || strings.Contains(o.Addrs[0], ",") {
		in = sameCluster // the user has not chosen a node
	}
	want, err := p.statusAt(ctx, "")
	switch {
	case err == nil:
		p.socket, err = p.socketLike(ctx, want, in)
	case p.addr == "" && onlyThisHost(o): // there is no node to compare with, so any node at the default path will do
		_, err = p.statusIfAlive(ctx, p.admin, statusTime)
		if err == nil {
			p.socket = p.admin
		}
	}
	if err != nil && isRoot {
		p.demotion.cause = "root cannot use the admin socket: " + getopt.Printable(err.Error())
		p.demotion.hung, p.demotion.filtered = errors.Is(err, context.DeadlineExceeded) && p.mayHaveSocket(want), want.Filtered
	}
}

// mayHaveSocket reports whether a node seems to run on this host. want is empty if the node at --addr has not answered.
func (p *program) mayHaveSocket(want api.Status) bool {
	_, err := os.Stat(p.admin)
	return err == nil || want.AdminSocket != ""
}

// socketLike returns an admin socket that leads to the node with the status want, or with sameCluster to any node of
// its cluster. It tries the path that this node reports, and then the default path.
func (p *program) socketLike(ctx context.Context, want api.Status, in scope) (_ string, cause error) {
	limit := statusTime
	if want.Host != locker.FQDN() {
		limit = hungTime
	}
	cause = errors.New("--admin is empty")
	for _, socket := range slices.Compact([]string{want.AdminSocket, p.admin}) {
		if socket == "" {
			continue
		}
		got, err := p.statusIfAlive(ctx, socket, limit)
		switch {
		case err != nil:
		case got.ID == want.ID, in == sameCluster && got.Cluster != "" && got.Cluster == want.Cluster:
			return socket, nil
		default:
			err = fmt.Errorf("%s leads to %s, and not to %s; choose the socket with --admin", socket, got.Name, p.where())
		}
		if !errors.Is(cause, context.DeadlineExceeded) {
			cause = err
		}
	}
	return "", cause
}

// statusIfAlive asks the node at an admin socket for its status, unless that node shows no sign of life within limit.
func (p *program) statusIfAlive(ctx context.Context, socket string, limit time.Duration) (api.Status, error) {
	c, err := p.clientAt(socket)
	if err != nil {
		return api.Status{}, err
	}
	return askIfAlive(ctx, c.Alive, c.Status, limit)
}

// askIfAlive limits only the sign of life. The status gets all of --timeout, because it takes round trips to a leader
// that may be far away.
func askIfAlive(ctx context.Context, alive func(context.Context) error, status func(context.Context) (api.Status, error), limit time.Duration) (api.Status, error) {
	soon, cancel := context.WithTimeoutCause(ctx, limit, timedOut(limit))
	defer cancel()
	err := alive(soon)
	if errors.Is(err, context.DeadlineExceeded) {
		return api.Status{}, err
	}
	return status(ctx)
}

func isForbidden(err error) bool {
	refusal, ok := errors.AsType[*admin.StatusError](err)
	return ok && refusal.Code == http.StatusForbidden
}

// explain adds to a refusal why root has lacked the right.
func (d demotion) explain(err error) error {
	if d.cause == "" || d.told || !isForbidden(err) {
		return err
	}
	return fmt.Errorf("%w (%s)", err, d.cause)
}

// checkError returns the error of a check whose question has failed. If root may not see the lock, the check cannot tell.
func (d demotion) checkError(err error) error {
	if d.cause == "" || !isForbidden(err) {
		return err
	}
	return fmt.Errorf("%w for this check: %v (%s)", errNoAnswer, err, d.cause)
}
