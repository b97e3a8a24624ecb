package cluster

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/hosts"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/fsm"
)

// askSigns implements hostwatch.Config.Signs. It does without the servers that are disconnected, because
// the sought host may be one of them, and without those of a release that refuses the question.
func (lead *leaderTerm) askSigns(ctx context.Context, sought []hosts.Sought) ([]hosts.Sign, error) {
	ctx, cancel := context.WithTimeout(ctx, hostQueryWait)
	defer cancel()
	links, question := lead.server.router.allLinks(), mustJSON(sought)
	answers, failures := make([][]hosts.Sign, len(links)), make([]error, len(links))
	var asked sync.WaitGroup
	for i, l := range links {
		asked.Go(func() {
			var err error
			answers[i], err = decoded[[]hosts.Sign](l.ask(ctx, peerwire.AskSigns, question))
			if err != nil && !errors.Is(err, errLinkDown) && !errors.As(err, new(remoteError)) {
				failures[i] = fmt.Errorf("server %s does not say which hosts it hears: %v", l.id, err)
			}
		})
	}
	own := lead.server.signs(sought)
	asked.Wait()
	return append(own, slices.Concat(answers...)...), errors.Join(failures...)
}

func (srv *server) answerSigns(_ context.Context, sought []hosts.Sought) ([]hosts.Sign, error) {
	return srv.signs(sought), nil
}

// signs says what this server hears of some hosts.
func (srv *server) signs(sought []hosts.Sought) (signs []hosts.Sign) {
	nodes := map[fsm.Origin]time.Time{{Host: srv.self.host, Boot: srv.liveness.Watches().Boot}: time.Now()}
	for _, n := range srv.peers.hostNodes() {
		if o := (fsm.Origin{Host: n.Host, Boot: n.Place.Boot}); !n.Left && n.Heard.After(nodes[o]) {
			nodes[o] = n.Heard
		}
	}
	for i, host := range sought {
		for _, o := range host.Origins {
			if heard, ok := nodes[o]; ok && o.Boot != "" {
				signs = append(signs, hosts.Sign{Host: i, Voice: hosts.VoiceNode, Age: time.Since(heard)})
			}
			age, ok := srv.holders.ProbeWaiters(o)
			if ok {
				signs = append(signs, hosts.Sign{Host: i, Voice: hosts.VoiceWaiter, Age: age})
			}
		}
		if ages := srv.holders.Ages(host.Fences); len(ages) > 0 {
			signs = append(signs, hosts.Sign{Host: i, Voice: hosts.VoiceHolder, Age: slices.Min(slices.Collect(maps.Values(ages)))})
		}
	}
	return signs
}
