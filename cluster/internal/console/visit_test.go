package console_test

import (
	"context"
	"errors"
	"net/http/httptest"
	"sync/atomic"
	"testing"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/cluster/internal/access"
	"github.com/lockerd/lockerd/cluster/internal/adminhttp"
	"github.com/lockerd/lockerd/cluster/internal/console"
	"github.com/lockerd/lockerd/cluster/internal/console/consoletest"
	"github.com/lockerd/lockerd/internal/conn/keys"
)

// delegator is an agent with an empty table of its own.
type delegator struct {
	*consoletest.Node
	leader *console.Console
	cutOff atomic.Bool
}

func (d *delegator) DrawOnLeader(ctx context.Context, v console.Visit) (console.Drawing, error) {
	if d.cutOff.Load() {
		return console.Drawing{}, errors.New("no route")
	}
	return d.leader.Draw(ctx, v)
}

// serveAgent starts the console of an agent that follows leader, and has these lock rules.
func serveAgent(t *testing.T, leader *consoletest.Node, rules ...access.Rule) (*delegator, site) {
	agent := &delegator{Node: consoletest.New(t, rules...), leader: console.New(leader, nil, nil)}
	agent.With(func(f *consoletest.Facts) { f.Status.Role = "agent" })
	web := httptest.NewServer(adminhttp.New(agent, agent.Access, hclog.NewNullLogger()).Handler)
	t.Cleanup(web.Close)
	return agent, site{agent.Node, t, web}
}

func TestLeaderRendersWithTheRightsOfTheAgentsViewer(t *testing.T) {
	t.Parallel()
	leader := consoletest.New(t)
	leader.Take("alice", "h", 1, "open")
	leader.Take("mallory", "h", 2, "secret/<b>")
	agent, s := serveAgent(t, leader, access.Rule{Prefix: "secret/", List: []string{}})
	for _, path := range []string{"/", "/console/search", "/console/host?name=h"} {
		s.check(path, "", "is an agent", "alice", "!mallory", "!secret", "!/v1/break")
		s.check(path, s.Token(keys.Admin), "mallory", "/v1/break", "!secret/<b>")
	}
	s.check("/console/lock?name=secret/%3Cb%3E", "", "!mallory")
	agent.cutOff.Store(true)
	s.check("/", "", "Cannot get the locks from the leader: no route", "!Newest holds")
}
