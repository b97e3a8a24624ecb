// Package replica implements a server's copy of the lock table, which Raft keeps up to date.
package replica

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/lockerd/lockerd/cluster/internal/feed"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
)

// maxSnapshot is the largest snapshot that a server reads, in bytes. It has room for about 20
// million locks.
const maxSnapshot = 4 << 30

var errHalted = errors.New("an earlier entry could not be applied")

// Hooks notify the node of changes in its replica. They run on Raft's goroutine, and must not block.
// Each of them may be nil.
type Hooks struct {
	Applied  func(o schema.Outcome, entryBytes int) // after every entry, before its commands are answered
	Restored func()                                 // a snapshot has replaced the table, so events were skipped
	Halt     func(error)                            // an entry cannot be applied, or a snapshot is from a newer release

	// Crash is called after a panic in the table, while the table is still locked. If it returns, the replica
	// halts, and nobody may read the table any more.
	Crash func(*Panic)
}

// History is a history.Store. Apply and Skip run while the table is locked, and must not block.
type History interface {
	Apply(m *fsm.Machine, index uint64, appended time.Time, e schema.Entry, o schema.Outcome)
	Skip(m *fsm.Machine, index uint64)
	Flush()
}

// Replica is this server's copy of the lock table. Raft calls it for each committed entry.
// Only Raft's own goroutine changes the table.
type Replica struct {
	Hooks Hooks

	// History gets every entry. It may be nil.
	History History

	// Lifetime ends when the node stops. That cancels a snapshot, for which Raft's shutdown would wait.
	Lifetime context.Context

	mu      sync.RWMutex
	machine *fsm.Machine
	ended   feed.Endings
	index   uint64        // index of the last entry applied
	changed time.Time     // when that entry was applied
	moved   chan struct{} // closed and replaced when index grows while WaitFor is waiting
	waiting int
	halted  bool
	spare   []schema.Result // see Recycle

	unreadable error     // see Unreadable
	checked    time.Time // when the table was last searched for flaws

	proposed atomic.Pointer[decodedEntry] // see Prepare
}

// New returns a replica with an empty table.
func New(h Hooks) *Replica {
	if h.Applied == nil {
		h.Applied = func(schema.Outcome, int) {}
	}
	if h.Restored == nil {
		h.Restored = func() {}
	}
	if h.Halt == nil {
		h.Halt = func(error) {}
	}
	if h.Crash == nil {
		h.Crash = func(*Panic) {}
	}
	return &Replica{Hooks: h, Lifetime: context.Background(), machine: fsm.New(), ended: feed.NewEndings(), changed: time.Now(), moved: make(chan struct{})}
}

type decodedEntry struct {
	data  []byte
	entry schema.Entry
}

// Prepare decodes an entry that the leader is about to propose. After an error, the entry must stay out of the log,
// because every server would stop at it. Apply uses the result, so the check costs no second decoding.
func (r *Replica) Prepare(data []byte) error {
	e, err := schema.DecodeEntry(data)
	if err == nil {
		r.proposed.Store(&decodedEntry{data, e})
	}
	return err
}

func (r *Replica) decode(data []byte) (schema.Entry, error) {
	p := r.proposed.Swap(nil)
	if p != nil && bytes.Equal(p.data, data) {
		return p.entry, nil
	}
	return schema.DecodeEntry(data)
}

// Apply implements raft.FSM. Its answer is an schema.Outcome, or an error if the entry could not
// be read. A node that cannot read an entry stops, because its table would then differ from
// those of the other servers.
func (r *Replica) Apply(l *raft.Log) any {
	e, err := r.decode(l.Data)
	if err == nil && r.isHalted() {
		err = errHalted
	}
	if err != nil {
		err = fmt.Errorf("log entry %d: %w", l.Index, err)
		r.mu.Lock()
		r.halted = true
		r.mu.Unlock()
		r.Hooks.Halt(err)
		return err
	}
	o, crashed := r.change(l, e)
	if crashed != nil {
		return crashed
	}
	r.Hooks.Applied(o, len(l.Data))
	return o
}

// change applies a decoded entry.
func (r *Replica) change(l *raft.Log, e schema.Entry) (_ schema.Outcome, crashed *Panic) {
	r.mu.Lock()
	defer func() {
		value := recover()
		if value != nil {
			r.halted, crashed = true, newPanic(r.machine, l.Index, e, value)
			r.Hooks.Crash(crashed)
		}
		r.mu.Unlock()
	}()
	o := r.machine.ApplyInto(e, r.spare)
	r.spare = nil
	for i := range o.Events {
		o.Events[i].Unix = e.Unix
	}
	r.ended.Note(o.Events)
	if r.History != nil {
		r.History.Apply(r.machine, l.Index, l.AppendedAt, e, o)
	}
	r.advance(l.Index)
	return o, nil
}

// Recycle lets the next entry use the memory of an outcome's results, which nobody may read any more.
func (r *Replica) Recycle(results []schema.Result) {
	clear(results)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.spare = results
}

// advance notes that the table has all entries up to index. The caller holds r.mu.
func (r *Replica) advance(index uint64) {
	r.index, r.changed = index, time.Now()
	if r.waiting > 0 {
		close(r.moved)
		r.moved = make(chan struct{})
		r.waiting = 0
	}
}

func (r *Replica) isHalted() bool {
	r.mu.RLock()
	defer r.mu.RUnlock()
	return r.halted
}

// Snapshot implements raft.FSM. It blocks Apply, but only while it copies pointers.
//
// Snapshot fails if an earlier entry could not be applied. Raft gives a snapshot the index of the
// last entry that it passed to Apply, whatever the result was (runFSM in Raft's fsm.go). So the
// snapshot would claim entries that the table lacks, and a restart from it would report no error.
func (r *Replica) Snapshot() (raft.FSMSnapshot, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.halted {
		return nil, errHalted
	}
	return &tableSnapshot{index: r.index, table: r.machine.Snapshot(), of: r}, nil
}

// Restore implements raft.FSM.
func (r *Replica) Restore(rc io.ReadCloser) error {
	defer func() { _ = rc.Close() }()
	b, err := io.ReadAll(io.LimitReader(rc, maxSnapshot+1))
	if err != nil {
		return fmt.Errorf("read snapshot: %w", err)
	}
	if len(b) > maxSnapshot || len(b) < 8 {
		return fmt.Errorf("the snapshot has %d bytes; its size must be between 8 and %d", len(b), maxSnapshot)
	}
	m, err := fsm.Restore(b[8:])
	if err != nil {
		err = fmt.Errorf("restore snapshot: %w", err)
		if errors.Is(err, schema.ErrNewer) {
			r.Hooks.Halt(err) // otherwise the leader would send it again and again
		}
		return err
	}
	r.mu.Lock()
	r.machine, r.checked = m, time.Now()
	r.advance(binary.BigEndian.Uint64(b))
	if r.History != nil {
		r.History.Skip(m, r.index)
	}
	r.mu.Unlock()
	r.Hooks.Restored()
	return nil
}

// View runs f on this server's copy of the table, which may be behind the leader's. f must be
// quick: Apply waits.
func (r *Replica) View(f func(*fsm.View)) {
	r.mu.RLock()
	defer r.mu.RUnlock()
	f(&r.machine.View)
}

// TryView is like View, but never waits. It skips f if the table is changing, or a change is waiting for a reader.
func (r *Replica) TryView(f func(*fsm.View)) {
	isFree := r.mu.TryRLock()
	if isFree {
		defer r.mu.RUnlock()
		f(&r.machine.View)
	}
}

// Exclusive is like View, but f may take a snapshot.
func (r *Replica) Exclusive(f func(*fsm.View)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	f(&r.machine.View)
}

// WithMachine is like Exclusive, for a caller that checks the table, or takes it from a replica that has stopped.
func (r *Replica) WithMachine(f func(*fsm.Machine)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	f(r.machine)
}

// Capture returns the replicated time and a copy of the table, which can be read while the
// table changes.
func (r *Replica) Capture() (schema.Millis, *fsm.Snapshot) {
	// RLock is not enough, here or in Snapshot. Taking a snapshot changes no hold or waiter, but it
	// writes to the table, to mark its pages as shared.
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.machine.Now(), r.machine.Snapshot()
}

// Digest hashes the table. Meanwhile, Apply can go on.
func (r *Replica) Digest(ctx context.Context) (index uint64, digest string, err error) {
	r.mu.Lock()
	index, snap := r.index, r.machine.Snapshot()
	r.mu.Unlock()
	h := fnv.New64a()
	err = snap.Encode(func(b []byte) error {
		_, _ = h.Write(b) // never fails: hash.Hash
		return context.Cause(ctx)
	})
	return index, fmt.Sprintf("%016x", h.Sum64()), err
}

// Now estimates the replicated time without asking the leader. The table's own time
// advances only with log entries.
func (r *Replica) Now() schema.Millis {
	r.mu.RLock()
	defer r.mu.RUnlock()
	return r.machine.Now() + schema.Millis(time.Since(r.changed).Milliseconds())
}

// Cause returns why a hold has ended. It remembers only the holds that ended most recently.
func (r *Replica) Cause(f schema.Fence) schema.Cause {
	r.mu.RLock()
	defer r.mu.RUnlock()
	return r.ended.Cause(f)
}

// HasEnded reports whether the hold with fence f is over: it was granted, and has since ended or is
// now suspended.
func (r *Replica) HasEnded(f schema.Fence) bool {
	r.mu.RLock()
	defer r.mu.RUnlock()
	_, held := r.machine.LatestAsk(f, "", schema.RequestID{}, nil)
	return !held && f <= r.machine.Counts().Fence
}

// AppliedIndex returns the index of the last entry in the table.
func (r *Replica) AppliedIndex() uint64 {
	r.mu.RLock()
	defer r.mu.RUnlock()
	return r.index
}

// WaitFor waits until the entry with that index has been applied here.
func (r *Replica) WaitFor(ctx context.Context, index uint64) error {
	if r.AppliedIndex() >= index {
		return nil // without the write lock, which would wait for all readers and hold up Apply
	}
	for {
		r.mu.Lock()
		if r.index >= index {
			r.mu.Unlock()
			return nil
		}
		r.waiting++
		moved := r.moved
		r.mu.Unlock()
		select {
		case <-moved:
		case <-ctx.Done():
			return fmt.Errorf("wait for log entry %d: %w", index, context.Cause(ctx))
		}
	}
}

// Persist writes a table as the snapshot for a log index, and closes the sink. It cancels a snapshot that
// cannot be read back, so Raft keeps the log and the earlier snapshots.
func Persist(ctx context.Context, sink raft.SnapshotSink, index uint64, table *fsm.Snapshot) error {
	n, err := sink.Write(binary.BigEndian.AppendUint64(nil, index))
	if err == nil {
		err = WriteChecked(ctx, sink, table, maxSnapshot-int64(n))
	}
	if err != nil {
		return errors.Join(fmt.Errorf("write snapshot: %w", err), sink.Cancel())
	}
	return sink.Close()
}

// tableSnapshot is the table at one index, on its way to disk. The index is stored before the
// table, because Raft does not tell Restore the index. Without the index, WaitFor would wait for
// entries that the snapshot already contains.
type tableSnapshot struct {
	index uint64
	table *fsm.Snapshot
	of    *Replica
}

// Persist implements raft.FSMSnapshot.
func (s *tableSnapshot) Persist(sink raft.SnapshotSink) error {
	r := s.of
	if r.History != nil {
		r.History.Flush()
	}
	err := Persist(r.Lifetime, sink, s.index, s.table)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.unreadable = nil
	if errors.Is(err, fsm.ErrUnreadable) {
		r.unreadable = err
	}
	return err
}

// Release implements raft.FSMSnapshot.
func (s *tableSnapshot) Release() {}
