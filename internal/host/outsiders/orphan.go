package outsiders

import (
	"sync"
	"sync/atomic"
)

var (
	starting   sync.Mutex   // held while an orphan is started, and by BeginJob
	hasJob     bool         // guarded by starting
	jobSession atomic.Int64 // IsServer reads it without waiting for a start
)

// BeginJob must be called before the command of a job starts, in the session that the command gets. From then
// on, this process adopts every orphan. Otherwise a process of the job could leave the tree, and outlast the lock.
func BeginJob() {
	starting.Lock()
	defer starting.Unlock()
	hasJob = true
	jobSession.Store(int64(sessionOf(0)))
}

// StartOrphan calls start, which starts an orphan. Before [BeginJob], this process does not adopt that orphan,
// so that a kill of our tree misses it. Later it becomes our child, and counts as part of the job unless it is an outsider.
func StartOrphan(start func()) {
	starting.Lock()
	defer starting.Unlock()
	if hasJob {
		start()
	} else {
		withoutAdopting(start)
	}
}
