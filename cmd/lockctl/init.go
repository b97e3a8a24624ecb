package main

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"github.com/lockerd/lockerd/cmd/internal/sitefiles"
	"github.com/lockerd/lockerd/internal/conn/keys"
	"github.com/lockerd/lockerd/internal/host/account"
	"github.com/lockerd/lockerd/internal/settings/getopt"
	"github.com/lockerd/lockerd/internal/settings/replacing"
)

func (p *program) initCommand() *cobra.Command {
	var site sitefiles.Site
	var dir, failover, replaceAfter, dnsName string
	var executors []string
	c := &cobra.Command{
		Use:   "init SERVER...",
		Short: "Write the keys and the configuration of a new cluster",
		Long: `init writes three folders: server, agent and client. Each has the keys and the configuration for
all hosts of that role, and a script that installs them. Name the hosts of the servers, usually three
or five. For a single host, name that host, and install only the folder server.
init needs no node, and never overwrites a file.

In the new cluster, other hosts need a key for everything but health probes and metrics.
Root on an agent's host cannot change the servers, or give orders to other hosts (limit-agents).
With --key-file, init uses that server key instead of a new one.

With --executors, administrators can freeze and checkpoint on all servers and agents. These nodes
then run as root. To add executors to a cluster, give its --key-file and a new --dir, and install
the new folders on the hosts that need them.`,
		Example: `  lockctl init lock1 lock2 lock3
  lockctl init "$(hostname)"
  lockctl init --executors procs,fs --failover 10m lock1 lock2 lock3
  lockctl init --replace-after 2m --dns-name locks.example.com lock1 lock2 lock3
  lockctl init --ipc-locker --dir farm 192.0.2.1 192.0.2.2 192.0.2.3`,
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			if site.Servers, err = sitefiles.ParseServers(args); err != nil {
				return err
			}
			if cmd.Flags().Changed("dns-name") {
				site.DNSName, err = sitefiles.ParseDNSName(dnsName, site.Servers)
				if err != nil {
					return fmt.Errorf("--dns-name %s %w", getopt.Quote(dnsName), err)
				}
			}
			err = site.ReplaceAfter.Set(replaceAfter)
			if err != nil {
				return fmt.Errorf("--replace-after %s %w", getopt.Quote(replaceAfter), err)
			}
			if site.ReplaceAfter != 0 && len(site.Servers) < replacing.MinServers {
				return fmt.Errorf("--replace-after needs at least %d servers: with fewer, a dead server ends the majority", replacing.MinServers)
			}
			site.Failover, err = sitefiles.ParseFailover(failover)
			if err != nil {
				return fmt.Errorf("--failover %s %w", getopt.Quote(failover), err)
			}
			site.Executors, err = sitefiles.ParseExecutors(executors)
			if err != nil {
				return fmt.Errorf("--executors %w", err)
			}
			if site.Keys = []keys.Key{keys.New()}; p.keyFile != "" {
				if site.Keys, err = keys.ReadFile(p.keyFile); err != nil {
					return err
				}
			}
			if rest, ok := strings.CutPrefix(dir, "~/"); ok && account.Home() != "" {
				dir = filepath.Join(account.Home(), rest) // shells do not expand --dir=~/farm
			}
			if err := site.Write(dir); err != nil {
				return fmt.Errorf("%w: %w", errRefused, err)
			}
			if n := len(site.Servers); n%2 == 0 {
				fmt.Fprintf(p.errs, "lockctl: warning: %d servers survive no more failures than %d: use an odd number\n", n, n-1)
			}
			if site.ReplaceAfter != 0 && site.DNSName == "" {
				fmt.Fprintln(p.errs, "lockctl: warning: hosts find the cluster only by the names of these servers: if new servers get other names, give --dns-name")
			}
			if site.IPCLocker {
				fmt.Fprintln(p.errs, "lockctl: warning: with --ipc-locker, everybody who reaches port 1751 or 1752 can free locks: use a firewall")
			}
			if len(site.Executors) > 0 {
				fmt.Fprintln(p.errs, "lockctl: warning: with --executors, the servers and agents run as root: treat their keys like root's password")
			}
			if p.json {
				return json.NewEncoder(p.out).Encode(map[string]any{"dir": dir, "servers": site.Servers, "key": site.Keys[0].ID()})
			}
			fmt.Fprintf(p.out, nextSteps, plain(dir), strings.Join(site.Servers, ", "))
			if site.DNSName != "" {
				fmt.Fprintf(p.out, "In DNS, %s must have the address of each server, from the first start on.\n", site.DNSName)
			}
			return nil
		},
	}
	c.Flags().StringVar(&dir, "dir", "lockerd-cluster", "`directory` for the three folders")
	c.Flags().BoolVar(&site.IPCLocker, "ipc-locker", false, "admit clients without a key, such as those of IPC::Locker, and turn pidstat on")
	c.Flags().StringVar(&failover, "failover", sitefiles.DefaultFailover, "the default of lockersh --failover: a silent host's locks move on after this `time`; or off")
	c.Flags().StringVar(&replaceAfter, "replace-after", "off", "a new server replaces one that has been silent for this `time`; or off")
	c.Flags().StringVar(&dnsName, "dns-name", "", "a `name` that has the addresses of all servers; hosts use it instead of the servers' own names")
	c.Flags().StringArrayVar(&executors, "executors", nil, "`list` of what orders may do on the nodes: procs (freeze processes), fs (freeze file systems), checkpoint")
	return c
}

const nextSteps = `Wrote the folders server, agent and client to %s. Keep them secret: they have the keys.

1. Install lockerd on %s, copy the folder server there, and run:
     sudo sh server/install && sudo systemctl enable --now lockerd
2. Do the same with the folder agent on all other hosts that run jobs:
     sudo sh agent/install && sudo systemctl enable --now lockerd
3. On desks, and other hosts without lockerd:
     sudo sh client/install
4. Delete the copied folders. Then try, on any of these hosts:
     lockctl status
     lockersh --lock hello -- echo it works

Servers need the TCP ports 1751, 1753 and 1755. Servers and agents need 1754, for TCP and UDP.
To administer the cluster from a desk, give lockctl --key-file server/server.key.
`
