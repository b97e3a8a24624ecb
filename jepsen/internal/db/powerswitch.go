package db

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/lockerd/lockerd/internal/rules/ctxtime"
)

// switchScript is the servers' --power-off-command. It leaves a file with the host's name, and waits
// until ServeSwitch has removed the file.
const switchScript = `#!/bin/sh -e
request=$0.$(sed -n 's/^plug=//p')
: >"$request"
while [ -e "$request" ]; do sleep 0.1; done
`

// addSwitch installs a mock power switch, and returns the options with which a server uses it.
func (c *Cluster) addSwitch(o Options) ([]string, error) {
	if o.PowerOffAfter == 0 {
		return nil, nil
	}
	c.powerSwitch = filepath.Join(o.Disks, "switch")
	args := []string{"--power-off-command", c.powerSwitch, "--power-off-after", o.PowerOffAfter.String()}
	return args, os.WriteFile(c.powerSwitch, []byte(switchScript), 0o700)
}

// ServeSwitch switches job hosts off at the servers' request, until ctx ends. It reports each request,
// unless the host is off already. It boots a host again when the table has forgotten the host.
func (c *Cluster) ServeSwitch(ctx context.Context, report func(host string)) (err error) {
	for ; c.powerSwitch != "" && ctx.Err() == nil && err == nil; _ = ctxtime.Sleep(ctx, 200*time.Millisecond) {
		requests, _ := filepath.Glob(c.powerSwitch + ".*") // the pattern is valid
		for _, path := range requests {
			c.switchOff(strings.TrimPrefix(path, c.powerSwitch+"."), report)
			err = errors.Join(err, os.Remove(path))
		}
		for _, h := range c.JobHosts {
			if h.boot.Load() == nil && c.hasForgotten(ctx, h) {
				err = errors.Join(err, h.PowerOn())
			}
		}
	}
	return err
}

func (c *Cluster) switchOff(name string, report func(host string)) {
	i := slices.IndexFunc(c.JobHosts, func(h *JobHost) bool { return h.Name == name })
	switch {
	case i < 0:
		report(name)
	case c.JobHosts[i].boot.Load() != nil:
		report(name)
		c.JobHosts[i].PowerOff()
	}
}

// hasForgotten says whether the leader lists no hold of a host.
func (c *Cluster) hasForgotten(ctx context.Context, h *JobHost) bool {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	lead, _ := c.Leader(ctx)
	if lead == nil {
		return false
	}
	t, err := lead.Table(ctx)
	return err == nil && !slices.ContainsFunc(t.Holds, func(hold Hold) bool { return strings.HasPrefix(hold.Owner, h.Name) })
}
