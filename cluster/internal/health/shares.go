package health

import (
	"fmt"
	"strings"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/rules/share"
	"github.com/lockerd/lockerd/internal/settings/explain"
	"github.com/lockerd/lockerd/transport"
)

// checkShares warns of the shared tables. Like checkTable, it keeps names out of its texts: see [Named].
func (f *Facts) checkShares(p *findings) {
	for _, v := range f.Fills {
		const do = "lockctl status names the user; if lock rules hide locks, run it as root with --admin"
		switch {
		case !v.Warns():
			continue
		case v.ShareIsNearlyFull():
			p.add(api.Warning, "limit", do, "one user has %d %% of a user's share of the %s, and is refused at 100 %%", v.Has*100/max(v.Share, v.Has), tableText(v.Table))
		default:
			p.add(api.Warning, "limit", do, "the %s have reached %d %% of their bound, and more are refused at 100 %%", tableText(v.Table), v.Used*100/max(v.Bound, v.Used))
		}
		(*p)[len(*p)-1].Share = &api.Share{Table: v.Table, User: transport.ToUTF8(v.User), Prefix: transport.ToUTF8(v.Prefix), Used: v.Has, Max: max(v.Share, v.Has)}
	}
}

func tableText(table string) string {
	if table == share.Schedules {
		return "names of --once"
	}
	return table
}

// option returns an option for a command line, after a blank.
func option(name, value string) string {
	return " --" + name + " " + strings.TrimPrefix(explain.Argument(value), "-- ")
}

// Named adds the user and the prefix to the texts of a problem with a share. It is for viewers who may list all locks.
func Named(p api.Problem) api.Problem {
	s := p.Share
	p.Text += fmt.Sprintf("; the user %q has the most", transport.Excerpt(s.User))
	user, prefix := option("user", s.User), ""
	if s.Prefix != "" {
		p.Text += fmt.Sprintf(", and most of the names begin with %q", s.Prefix)
		prefix = option("prefix", s.Prefix)
	}
	const orElse = "; if this is real use, give lockerd more memory"
	switch s.Table {
	case share.Holds:
		p.Do = "stop the program that takes them, and see lockctl break" + user + prefix + " --dry-run" + orElse
	case share.Waiters:
		p.Do = "stop the program that queues them, and see lockctl locks" + user + " and lockctl cancel" + orElse
	case share.Schedules:
		p.Do = "stop the program that makes them, and see lockctl unschedule" + user + prefix + " --dry-run" + orElse
	case share.Connections:
		p.Do = "see lockctl locks" + user + "; if this is real use, raise lockerd's limit on open files (LimitNOFILE=), or run agents"
	case share.Clients:
		p.Do = "see lockctl locks" + user + orElse + ", or run agents"
	case share.Streams:
		p.Do = "end some of this user's lockctl watch, or spread them over more nodes"
	default:
		p.Do = "end some of this user's barriers" + orElse
	}
	return p
}
