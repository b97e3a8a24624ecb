package batch

import "time"

// A node runs a job of lockctl restart under lockersh, so that the job is kept like any other:
//
//	lockerd ─► lockersh ─► job-shepherd ─► lockerd-job ─► the job
//
// lockerd-job restores the job, and is its parent. The node gives the hold to the shepherd. When the job
// runs, lockerd-job sends the [MovedHold] to lockersh, which renews the hold from then on.
//
// lockersh gets MovedOption and a [Moved] in JSON as its arguments.
const MovedOption = "--keep-moved-job"

// The descriptors that lockersh gets from the node. It passes the first two on to its command.
const (
	MovedNodeFD     = 3 // the command's socket to the node
	MovedCommandFD  = 4 // the command's end of a socket to lockersh
	MovedLockershFD = 5 // the other end
)

// MovedTerm stands for a user's SIGTERM on its way from lockersh to lockerd-job, which passes it on to the
// job. The shepherd itself sends a plain SIGTERM to all processes, and the job must not get that twice.
const MovedTerm = Drain

// Moved tells lockersh what to run. Its texts are in the form of package jsonname.
type Moved struct {
	Path   string
	Argv   []string
	Socket string        // the node's client port for such jobs
	Status string        // the file for the job's exit status
	Notice time.Duration // how long the job may take to end after a break; 0 if not known

	Success string `json:",omitempty"` // see Job.Success
}

// MovedHold describes the hold of a moved job. Its texts are in the form of package jsonname.
type MovedHold struct {
	Owner    string
	Locks    []string
	Fence    uint64
	Failover time.Duration
	PinnedBy string // what pinned the hold when the job was saved, or ""
	WritesTo string // the path, if writes pinned it; old checkpoints lack it
}
