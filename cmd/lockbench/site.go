package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"

	"github.com/lockerd/lockerd/cmd/internal/sitefiles"
	"github.com/lockerd/lockerd/internal/conn/keys"
	"github.com/lockerd/lockerd/internal/settings/clientconfig"
	"github.com/lockerd/lockerd/systest/farm"
)

var serversLine = regexp.MustCompile(`(?m)^servers = .*$`)

// startSite starts servers and an agent with the keys and the client.toml of lockctl init, which it writes
// to dir. Only the addresses differ, so it needs no root. It also returns the environment for a job.
func (p *program) startSite(ctx context.Context, dir string, servers int) (f *farm.Farm, env []string, err error) {
	err = sitefiles.Site{Servers: []string{"replaced"}, Keys: []keys.Key{keys.New()}, Failover: sitefiles.DefaultFailover}.Write(dir)
	if err != nil {
		return nil, nil, err
	}
	socket, config := filepath.Join(dir, "client.sock"), filepath.Join(dir, "agent", "client.toml")
	text, err := os.ReadFile(config)
	if err != nil {
		return nil, nil, err
	}
	agents, home := 1, "a1"
	if servers == maxServers { // a farm has no room for another node
		agents, home = 0, "n1"
	}
	f, err = farm.New(ctx, farm.Options{
		Binary: p.lockerd, Servers: servers, Agents: agents, Args: noPidstat,
		Key: filepath.Join(dir, "server", "server.key"), AgentKey: filepath.Join(dir, "agent", "agent.key"),
		Wrap: func(name string) []string {
			if name != home {
				return nil
			}
			return []string{"env", "LOCKERD_SOCKET=" + socket}
		},
	})
	if err != nil {
		return nil, nil, err
	}
	line := fmt.Appendf(nil, "servers = [%q", socket)
	for _, n := range f.Nodes[:servers] {
		line = fmt.Appendf(line, ", %q", n.Client())
	}
	_, err = os.Stat(socket) // without it, jobs would silently use the servers
	if err == nil {
		err = os.WriteFile(config, serversLine.ReplaceAllLiteral(text, append(line, ']')), 0o600)
	}
	if err != nil {
		_ = f.Close() // the first error says more
		return nil, nil, fmt.Errorf("connect jobs to the agent: %w", err)
	}
	return f, append(farm.Environ(), clientconfig.Variable+"="+config), nil
}
