package run

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"

	"github.com/lockerd/lockerd/internal/test/testjob"
	"github.com/lockerd/lockerd/jepsen/internal/check"
	"github.com/lockerd/lockerd/jepsen/internal/db"
	"github.com/lockerd/lockerd/jepsen/internal/workload"
)

// jobsLog has the output of all jobs. With this name, readLogs searches it for panics.
const jobsLog = "lockerd-jobs.log"

// prepareJobs makes the job hosts ready for the workload.
func (s *session) prepareJobs() (*workload.Jobs, error) {
	var locks []string
	for i := range s.Locks {
		locks = append(locks, workload.Lock(i))
	}
	site, err := testjob.NewSite(s.dir, s.Lockersh, locks...)
	if err != nil {
		return nil, err
	}
	jobs := &workload.Jobs{Site: site, Failover: s.work.Failover, Break: func(ctx context.Context, node int, lock string, fence uint64) error {
		return s.cluster.Nodes[node].Break(ctx, db.Hold{Locks: []string{lock}, Fence: fence}, "operator")
	}}
	for _, h := range s.cluster.JobHosts {
		if s.work.PowerOffAfter > 0 && h.Agent == nil {
			continue
		}
		env, err := s.installClient(site, h)
		if err != nil {
			return nil, err
		}
		if h.NamesServers {
			env = append(env, "IPCLOCKER_HOST="+strings.Join(s.env.Hosts, ","))
		}
		jobs.Hosts = append(jobs.Hosts, workload.JobHost{Up: h.Up, Env: env})
	}
	return jobs, nil
}

// installClient gives all users of a host the client's files of lockctl init, if the cluster has keys.
// It returns the variables through which lockersh finds them.
func (s *session) installClient(site *testjob.Site, h *db.JobHost) (env []string, err error) {
	if h.ClientConfig == "" {
		return nil, nil
	}
	_, errKey := site.Install(filepath.Base(s.cluster.ClientKey), s.cluster.ClientKey, 0o644) // the configuration names it
	config, err := site.Install(h.Name+".toml", h.ClientConfig, 0o644)
	return []string{"LOCKERD_CLIENT_CONFIG=" + config}, errors.Join(errKey, err)
}

// concludeJobs records the judge's verdict, and stores the output of the jobs.
func (s *session) concludeJobs(end *check.End) error {
	for i := range s.Locks {
		overlaps, err := s.env.Jobs.Site.Overlaps(workload.Lock(i))
		if err != nil {
			return err
		}
		for _, o := range overlaps {
			end.Overlaps = append(end.Overlaps, check.Overlap(o))
		}
	}
	var log bytes.Buffer
	s.env.Jobs.Describe(&log)
	return os.WriteFile(filepath.Join(s.Store, jobsLog), log.Bytes(), 0o600)
}
