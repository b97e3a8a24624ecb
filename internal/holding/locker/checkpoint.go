package locker

import (
	"context"
	"time"

	"github.com/lockerd/lockerd/transport"
)

// NoteCheckpoint tells the cluster when the job was last saved, which lockctl why shows. saved is zero if it never was.
// continues says that the job was restored from a checkpoint under this hold. The history then calls the job's
// previous run continued. The errors are those of [Locker.Move].
func (l *Locker) NoteCheckpoint(ctx context.Context, saved time.Time, continues bool) error {
	return l.noteCheckpoint(ctx, saved, transport.Checkpoint{Continues: continues})
}

// NoteRepeatedWork is [Locker.NoteCheckpoint] for a restored job that had run on after its checkpoint. lockctl runs
// shows that.
func (l *Locker) NoteRepeatedWork(ctx context.Context, saved time.Time) error {
	return l.noteCheckpoint(ctx, saved, transport.Checkpoint{Continues: true, Repeats: true})
}

func (l *Locker) noteCheckpoint(ctx context.Context, saved time.Time, note transport.Checkpoint) error {
	h, err := l.liveHold("keeps no notes of checkpoints")
	if err != nil {
		return err
	}
	q := l.newRequest(transport.VerbKeptBy)
	note.Turn, note.Saved = uint64(Clock().Microseconds()), uint64(max(0, saved.UnixMilli()))
	q.Checkpoint = note
	return h.amend(ctx, q)
}

// Stay tells the cluster that the job could not be saved after Hooks.GiveWay. If Stay succeeds, the request to give
// way is withdrawn, as lockctl drain --move mostly allows. [ErrRefused] means that the job must end all the same.
// The other errors are those of [Locker.Move].
func (l *Locker) Stay(ctx context.Context) error {
	h, err := l.liveHold("asks no job to give way")
	if err != nil {
		return err
	}
	q := l.newRequest(transport.VerbKeptBy)
	q.Checkpoint.Stay = true
	return h.amend(ctx, q)
}
