package farm

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/lockerd/lockerd/client/admin"
	"github.com/lockerd/lockerd/cluster/api"
)

// answerTime limits a request for a node's status.
const answerTime = 3 * time.Second

// API returns a client of the node's HTTP port. It has no key. With [Options].Init, that port is
// private, so the client uses the admin socket.
func (n *Node) API() *admin.Client {
	if n.installed {
		return n.AdminAPI()
	}
	return newClient(admin.Options{Addrs: []string{n.HTTP()}})
}

// AdminAPI returns a client of the node's admin socket.
func (n *Node) AdminAPI() *admin.Client { return newClient(admin.Options{Socket: n.Admin()}) }

func newClient(o admin.Options) *admin.Client {
	c, err := admin.New(o)
	if err != nil {
		panic(err) // the farm has made the address itself
	}
	return c
}

// Status asks the node for its status.
func (n *Node) Status(ctx context.Context) (api.Status, error) {
	ctx, cancel := context.WithTimeout(ctx, answerTime)
	defer cancel()
	return n.API().Status(ctx)
}

// Ready returns nil if the node can serve.
func (n *Node) Ready(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, answerTime)
	defer cancel()
	return n.API().Ready(ctx)
}

// AwaitReady waits until the node can serve. It returns an error if the node exits first.
func (n *Node) AwaitReady(ctx context.Context) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	return Await(ctx, n.Name+" to be ready", func() error {
		err := n.Ready(ctx)
		if err != nil && !n.Running() {
			err = errors.New(lastLine(n.Log()))
			cancel(fmt.Errorf("%s has ended", n.Name))
		}
		return err
	})
}

func lastLine(s string) string {
	s = strings.TrimSpace(s)
	return s[strings.LastIndexByte(s, '\n')+1:]
}
