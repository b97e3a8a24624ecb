package outsiders

import (
	"sync"
	"sync/atomic"
)

var (
	starting   sync.Mutex // held while an orphan is started, and by BeginJob
	hasJob     bool
	jobSession atomic.Int64
)

// BeginJob must be called before the command of a job starts, in the session that the command gets. From then
// on, this process adopts every orphan. Otherwise a process of the job could leave the tree, and outlast the lock.
func BeginJob() {
	starting.Lock()
	defer starting.Unlock()
	hasJob = true
	jobSession.Store(int64(sessionOf(0)))
}

// StartOrphan calls start, which starts an orphan. Before [BeginJob], this process does not adopt that orphan.
func StartOrphan(start func()) {
	starting.Lock()
	defer starting.Unlock()
	if hasJob {
		start()
	} else {
		withoutAdopting(start)
	}
}
