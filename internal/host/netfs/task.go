package netfs

import (
	"context"
	"sync"
	"time"
)

// SlowTime is how long a user waits for a file server without being told.
const SlowTime = 2 * time.Second

// A Task makes calls that a file server can block, so that its owner stays free to act. No such call
// can be interrupted. After its owner has given up, a task ends when the server answers, or with the process.
type Task struct {
	ctx context.Context

	mu       sync.Mutex
	progress Progress
}

// Progress says how far a [Task] has got.
type Progress struct {
	Path  string    // the file of the latest call
	Since time.Time // when that call began
	Files int       // how many files it has visited
}

// Stalled reports whether the server seems to hang.
func (p Progress) Stalled() bool { return time.Since(p.Since) >= SlowTime/2 }

// Run runs work as a Task, behind a [Shield]. It returns the result of work, or the cause of ctx as soon as ctx
// ends. While it waits, it calls slow every [SlowTime]. An error of slow ends the wait too.
func Run(ctx context.Context, work func(*Task) error, slow func(Progress) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	t := &Task{ctx: ctx, progress: Progress{Since: time.Now()}}
	result := make(chan error, 1)
	go func() {
		defer Shield()()
		result <- work(t)
	}()
	for {
		select {
		case err := <-result:
			return err
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-time.After(SlowTime):
		}
		t.mu.Lock()
		p := t.progress
		t.mu.Unlock()
		p.Path = absolute(p.Path)
		err := slow(p)
		if err != nil {
			return err
		}
	}
}

// Visit notes the file that the next call is about.
func (t *Task) Visit(path string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.progress = Progress{path, time.Now(), t.progress.Files + 1}
}
