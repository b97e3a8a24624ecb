package health

import (
	"cmp"
	"errors"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/internal/settings/explain"
)

// saveAdvice returns the advice for a snapshot or a backup that has failed.
func saveAdvice(err error, usual string) string {
	if errors.Is(err, fsm.ErrUnreadable) {
		return "report this message, and keep room on the disk until you can upgrade; the log and the last good files stay, so a restart is safe"
	}
	return usual
}

func (f *Facts) checkSnapshots(p *findings) {
	if f.Snapshot != nil {
		p.add(api.Warning, "snapshot", saveAdvice(f.Snapshot, "check the space and the permissions of "+f.DataDir),
			"the log grows, because the last snapshot has failed: %v", f.Snapshot)
	}
	if f.Flaw != nil {
		p.add(api.Warning, "snapshot", "report this message; if it names a ticket, lockctl cancel ends that wait",
			"the lock table breaks one of its rules because of a bug, but no lock has two holders: %v", f.Flaw)
	}
	for _, s := range f.Servers {
		name, r := cmp.Or(s.Name, s.ID), f.Reports[s.ID]
		ask := "run lockctl doctor " + explain.Argument(name) + ", which says why"
		if r.SnapshotFailed && s.ID != f.ID {
			p.add(api.Warning, "snapshot", ask, "the last snapshot of server %s has failed", name)
		}
		if r.BackupFailed && s.ID != f.ID {
			p.add(api.Warning, "backup", ask, "the automatic backups of server %s fail", name)
		}
	}
}
