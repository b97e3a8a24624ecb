package simulation

import (
	"time"

	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
)

// This file has the KNOWN FAULTS of the product that the judge lets pass. They are no excuses: the manual promises the
// opposite. Both concern scripts with --for. With each mend, delete its part and its calls. Everything here needs f.mu.

// knownFaults belongs to a job.
type knownFaults struct {
	nodeCountsAsConnected timeline // in the table
}

// isRefusedByKnownFault has the first fault. While the node of a script's host is down or has no leader, the other nodes
// refuse the script's renewals and its release. They accept both once the table knows that this node is away, unless
// the release names only the chosen one of several locks.
func (j *fateJob) isRefusedByKnownFault() bool {
	now := time.Now()
	isRefusable := j.nodeCountsAsConnected.affects(now, now) || j.ended && j.releasesChosenLock()
	lacksOwnNode := j.host.hindered.affects(now, now) || j.hinderedSince(now)
	return j.hold().Details().Proven() && lacksOwnNode && isRefusable
}

// noteKnownFaults is called for each entry, before the judge sees its events.
func (f *fates) noteKnownFaults(m *fsm.Machine, events []schema.Event) {
	for _, j := range f.jobs {
		if j.has("for") {
			host := m.Hosts().Find(j.lastHold().Process.Origin())
			j.nodeCountsAsConnected.add(host == nil || host.State == schema.HostConnected)
		}
	}
	for _, e := range events {
		if h := f.holds[e.Fence]; h != nil && h.endsByKnownFault(e) {
			f.fail(h.job.lock, knownFault+": the undoing of a repeated request has ended the hold of %s", h.job)
		}
	}
}

// knownFault is a verdict that ends a run without failing its test.
const knownFault = "KNOWN FAULT"

// endsByKnownFault has the second fault. All requests of a script have one id, and no turn. If its client leaves a node
// without an answer, that node undoes the request. This ends the hold that the script has got before, or through another node.
func (h *holdFate) endsByKnownFault(e schema.Event) bool {
	j := h.job
	if !j.has("for") || h != j.hold() || j.releases {
		return false
	}
	wasDisturbed := j.hinderedSince(j.task.asked) || j.host.away.affects(j.task.asked, time.Now())
	return e.Kind == schema.EventReleased && e.Cause == schema.CauseUndelivered && wasDisturbed
}
