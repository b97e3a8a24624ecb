package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/lockerd/lockerd/internal/conn/keys"
	"github.com/lockerd/lockerd/internal/test/loadgen"
	"github.com/lockerd/lockerd/systest/farm"
)

// identity is the name in the clients' certificate.
var identity = keys.Identity{Name: "lockbench"}

// givenPorts returns the ports of --connect, with the credentials that the environment names.
func givenPorts(addrs []string) (ports []loadgen.Port, err error) {
	var creds *keys.Credentials
	if files := keys.FromEnvironment(os.Getenv); files != (keys.Files{}) {
		if creds, err = keys.Load(files, identity); err != nil {
			return nil, err
		}
	}
	for _, addr := range addrs {
		ports = append(ports, loadgen.Port{Addr: addr, Creds: creds})
	}
	return ports, nil
}

// cluster is a cluster that lockbench has started itself. Its clients ignore any credentials in the
// environment, because those belong to the user's own cluster.
type cluster struct {
	*farm.Farm
	creds  *keys.Credentials // the clients' credentials; nil without --keys
	keyDir string            // empty without --keys
}

func (p *program) keysFlag(c *cobra.Command) {
	c.Flags().BoolVar(&p.keys, "keys", false, "give the servers a new key, and connect with TLS")
}

// start starts the servers, with a new key if --keys is given.
func (p *program) start(ctx context.Context, o farm.Options) (_ *cluster, err error) {
	c := &cluster{}
	o.Binary = p.lockerd
	if p.keys {
		if o.Key, err = c.makeKeys(); err != nil {
			return nil, errors.Join(fmt.Errorf("make the keys: %w", err), os.RemoveAll(c.keyDir))
		}
	}
	if c.Farm, err = farm.New(ctx, o); err != nil {
		return nil, errors.Join(err, os.RemoveAll(c.keyDir))
	}
	return c, nil
}

// makeKeys writes a new key for each role, and loads the client key. It returns the path of the server key.
func (c *cluster) makeKeys() (path string, err error) {
	if c.keyDir, err = os.MkdirTemp("", "lockbench-keys-"); err != nil {
		return "", err
	}
	server := keys.New()
	for _, role := range []keys.Role{keys.Server, keys.Agent, keys.Client} {
		key, err := server.For(role)
		if err == nil {
			err = os.WriteFile(c.keyFile(role), []byte(key.Line()), 0o600)
		}
		if err != nil {
			return "", err
		}
	}
	c.creds, err = keys.Load(keys.Files{Keys: c.keyFile(keys.Client)}, identity)
	return c.keyFile(keys.Server), err
}

func (c *cluster) keyFile(r keys.Role) string { return filepath.Join(c.keyDir, r.String()+".key") }

// Close removes the servers and their keys.
func (c *cluster) Close() error { return errors.Join(c.Farm.Close(), os.RemoveAll(c.keyDir)) }

func (c *cluster) ports(nodes []*farm.Node) (ports []loadgen.Port) {
	for _, n := range nodes {
		ports = append(ports, loadgen.Port{Addr: n.Client(), Creds: c.creds})
	}
	return ports
}
