package replica

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/lockerd/lockerd/fsm"
)

const (
	// WriteChecked rests for restTime after each restEvery bytes, so that grants find a free processor.
	restEvery = 64 << 10
	restTime  = 8 * time.Millisecond

	// recheckEvery is long, because a check holds up the entries.
	recheckEvery = time.Minute
)

// WriteChecked writes a table with [fsm.Snapshot.EncodeChecked]. It fails if the table has more than limit bytes,
// which is all that its reader takes. It gives up when ctx ends.
func WriteChecked(ctx context.Context, w io.Writer, table *fsm.Snapshot, limit int64) error {
	var written, rested int64
	return table.EncodeChecked(func(b []byte) error {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		written += int64(len(b))
		if written > limit {
			return fmt.Errorf("the lock table has more than %d bytes, so it could not be read again: end some holds or waiters", limit)
		}
		if written-rested >= restEvery {
			rested = written
			time.Sleep(restTime)
		}
		_, err := w.Write(b)
		return err
	})
}

// Unreadable returns the error of the latest snapshot if that is [fsm.ErrUnreadable], and otherwise nil.
// Raft passes on only the text of such an error.
func (r *Replica) Unreadable() error {
	r.mu.RLock()
	defer r.mu.RUnlock()
	return r.unreadable
}

// Flaw returns [fsm.View.Flaw].
func (r *Replica) Flaw() error {
	r.mu.RLock()
	defer r.mu.RUnlock()
	return r.machine.Flaw()
}

// Recheck finds out whether the table's flaw has passed, unless it has done so lately.
func (r *Replica) Recheck() {
	if r.Flaw() == nil {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if time.Since(r.checked) >= recheckEvery {
		r.machine.Recheck()
		r.checked = time.Now()
	}
}
