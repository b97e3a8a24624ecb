package cluster

import (
	"fmt"

	"github.com/lockerd/lockerd/cluster/internal/replica"
	"github.com/lockerd/lockerd/internal/settings/explain"
)

// crash ends the process after a panic in the table. An orderly stop would have to unlock the table, and
// an answer from a half-changed table could end a job.
func (srv *server) crash(p *replica.Panic) {
	err := fmt.Errorf("%w; this is a bug; if the other servers stop here too, follow \"All servers crash at one entry\" on the troubleshooting page, "+
		"with lockctl recover --data-dir %s --before %d", p, explain.Argument(srv.cfg.DataDir), p.Index)
	if srv.cfg.Crash != nil {
		srv.cfg.Crash(err, p.Stack)
	}
	panic(fmt.Errorf("%w\n%s", err, p.Stack))
}
