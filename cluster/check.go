package cluster

import (
	"context"
	"errors"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/cluster/internal/access"
	"github.com/lockerd/lockerd/cluster/internal/datadir"
	"github.com/lockerd/lockerd/internal/conn/keys"
)

// CheckFiles returns the errors that [Open] would find in Access, in its keys and certificates, and in
// the identity in DataDir. It writes nothing, and does not read the log, so the node may be running.
func (c Config) CheckFiles(ctx context.Context) error {
	if c.Logger == nil {
		c.Logger = hclog.NewNullLogger()
	}
	_, err := access.New(ctx, c.Access, keys.Identity{Role: c.keyRole(), Name: c.Name}, access.Cluster{}, c.Logger)
	if c.Agent || c.DataDir == "" {
		return err
	}
	return errors.Join(err, datadir.Check(c.DataDir))
}

// keyRole returns the role that the node's key or certificate must prove.
func (c Config) keyRole() keys.Role {
	if c.Agent {
		return keys.Agent
	}
	return keys.Server
}
