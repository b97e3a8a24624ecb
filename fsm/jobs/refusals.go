package jobs

import (
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/request"
)

// This file closes the failure of a refused command line. Its client has stated no program, and perhaps not the real
// locks. So the corrected line may have another JobID.

// formatRefusals is the first format with closeRefusals.
const formatRefusals = 16

func (r *Run) isRefusal() bool {
	return r.Fence == 0 && r.Program == "" && r.Exit == schema.Unstarted(request.StatusRefusedLine)
}

// closeRefusals closes the refusals that have the name of a success, but not its JobID. It also removes a result that
// remains only of these, because monitors would expect successes under that id.
func (k *Txn) closeRefusals(lock, user string, success *Run) {
	if k.Format < formatRefusals || success.Call.Name == "" {
		return
	}
	for _, listed := range [...]string{lock, request.RefusedLineLock} {
		id := schema.JobID{Lock: listed, User: user, Name: success.Call.Name}
		if id == success.jobOf(lock, user) {
			continue
		}
		k.closeFailures(id, remedy{byCorrection, success})
		j := k.results.get(id)
		isMended := j.Last != nil && j.Last.isRefusal() && j.Failure == nil
		if isMended && (j.Success == nil || success.hasProgramOf(j.Success)) {
			k.results.remove(id)
		}
	}
}
