package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/lockerd/lockerd/client/admin"
	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm/schema"
)

// holderNode returns the name of the node on the host of a lock's holder.
func (p *program) holderNode(ctx context.Context, lock string) (string, error) {
	locks, err := ask(ctx, p, with((*admin.Client).Locks, admin.LockQuery{Lock: lock}))
	if err != nil {
		return "", err
	}
	members, err := ask(ctx, p, (*admin.Client).Members)
	if err != nil {
		return "", err
	}
	node, err := chooseNode(locks.Holds, members)
	if err != nil {
		return "", fmt.Errorf("%w: the lock %s %w", errRefused, plain(lock), err)
	}
	return node, nil
}

// chooseNode returns the only node that runs beside the holders. Its errors follow the name of the lock.
func chooseNode(holds []api.Hold, members []api.Member) (string, error) {
	running := slices.DeleteFunc(slices.Clone(holds), func(h api.Hold) bool { return h.Suspended != nil || h.Reserved })
	switch {
	case len(running) > 0:
	case len(holds) > 0 && holds[0].Suspended != nil:
		return "", fmt.Errorf("is already suspended: its job is in %s", plain(holds[0].Suspended.Context))
	default:
		return "", errors.New("is not held by a job: lockctl locks lists the holders")
	}
	var nodes []string
	for _, m := range members {
		beside := func(h api.Hold) bool { return schema.MeansHost(m.Host, cmp.Or(h.On, h.Host)) }
		if len(members) == 1 || slices.ContainsFunc(running, beside) { // a single server has no gossip, and lists no host
			nodes = append(nodes, m.Name)
		}
	}
	switch len(nodes) {
	case 0:
		return "", fmt.Errorf("is held on %s, where no node runs: start an agent there, or give --node if that is a container", plain(running[0].Host))
	case 1:
		return nodes[0], nil
	}
	return "", fmt.Errorf("is held beside %d nodes, such as %s and %s: choose one with --node", len(nodes), plain(nodes[0]), plain(nodes[1]))
}
