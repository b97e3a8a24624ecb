package raftstore

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
)

// ErrDisk is the error with which a node stops because its disk has failed.
var ErrDisk = errors.New("disk")

// HangTime is how long one write may take before the disk counts as hung. Raft's heartbeats do
// not use the disk, so without this limit a leader with a hung disk would lead for ever.
const HangTime = 10 * CheckEvery

// CheckEvery is the time between two calls of [Disk.Hung].
const CheckEvery = time.Second

// Disk wraps Raft's stores, and stops the node at the first error. Raft itself would retry or panic.
// But after a failed fsync, the kernel may have dropped the dirty pages. A later read therefore does
// not prove what is on the disk.
//
// A call that has failed never returns, because Raft must not act on the failure. The process
// is about to end.
type Disk struct {
	log    raft.LogStore
	stable raft.StableStore
	fail   func(error)

	voteTerm uint64 // the term of the vote whose candidate comes next; only Raft's main loop votes

	// Wrote, if not nil, is called after each write with the time at which the write began.
	Wrote func(began time.Time)

	mu     sync.Mutex
	writes uint64 // number of writes begun so far; also the id of the latest
	// writing maps the id of each write in progress to the number of calls of Hung since the
	// write began. Writes can overlap: Raft may delete log entries while it appends others.
	writing map[uint64]int
	working context.Context // see Working
	hang    context.CancelFunc
}

// NewDisk returns a Disk for the stores of a node. For every error of the stores, the Disk
// calls fail(err), possibly from several goroutines. The function must therefore ignore all
// errors after the first.
func NewDisk(s *Stores, fail func(error)) *Disk {
	d := &Disk{log: s.Log, stable: s.Stable, fail: fail, writing: make(map[uint64]int)}
	d.working, d.hang = context.WithCancel(context.Background())
	return d
}

// Working returns a context that ends when [Disk.Hung] finds a hang. Once the hung writes have
// returned, Working returns a new context.
func (d *Disk) Working() context.Context {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.working.Err() != nil && !d.overdue() {
		d.working, d.hang = context.WithCancel(context.Background())
	}
	return d.working
}

// overdue reports whether a write has taken longer than HangTime. The caller holds d.mu.
func (d *Disk) overdue() bool {
	for _, checks := range d.writing {
		if checks > int(HangTime/CheckEvery) {
			return true
		}
	}
	return false
}

// Hung reports whether a write has taken longer than HangTime. The node must call Hung at intervals
// of CheckEvery. Hung measures time by counting these calls. A clock would also count the time in
// which the whole process is paused, for example by SIGSTOP or with its virtual machine. That time
// says nothing about the disk.
func (d *Disk) Hung() (hung bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for id := range d.writing {
		d.writing[id]++
	}
	hung = d.overdue()
	if hung {
		d.hang()
	}
	return hung
}

func (d *Disk) write(what string, f func() error) error {
	d.mu.Lock()
	d.writes++
	id := d.writes
	d.writing[id] = 0
	d.mu.Unlock()
	began := time.Now()
	err := f()
	if d.Wrote != nil {
		d.Wrote(began)
	}
	d.mu.Lock()
	delete(d.writing, id)
	d.mu.Unlock()
	return d.check(what, err)
}

func (d *Disk) check(what string, err error) error {
	if err == nil {
		return nil
	}
	if damaged := (*damage)(nil); errors.As(err, &damaged) {
		d.fail(fmt.Errorf("%w: %w", ErrDisk, damaged))
		select {}
	}
	d.fail(fmt.Errorf("%w: %s: %w (the node stops: check the disk, then restart the node)", ErrDisk, what, err))
	select {}
}

// FirstIndex implements raft.LogStore.
func (d *Disk) FirstIndex() (uint64, error) {
	i, err := d.log.FirstIndex()
	return i, d.check("read log", err)
}

// LastIndex implements raft.LogStore.
func (d *Disk) LastIndex() (uint64, error) {
	i, err := d.log.LastIndex()
	return i, d.check("read log", err)
}

// GetLog implements raft.LogStore. A missing entry is a normal result, not a disk error.
func (d *Disk) GetLog(index uint64, l *raft.Log) error {
	err := d.log.GetLog(index, l)
	if errors.Is(err, raft.ErrLogNotFound) {
		return err
	}
	return d.check("read log", err)
}

// StoreLog implements raft.LogStore.
func (d *Disk) StoreLog(l *raft.Log) error {
	return d.write("write log", func() error { return d.log.StoreLog(l) })
}

// StoreLogs implements raft.LogStore.
func (d *Disk) StoreLogs(ls []*raft.Log) error {
	return d.write("write log", func() error { return d.log.StoreLogs(ls) })
}

// DeleteRange implements raft.LogStore.
func (d *Disk) DeleteRange(from, to uint64) error {
	return d.write("delete log entries", func() error { return d.log.DeleteRange(from, to) })
}

// Get implements raft.StableStore. A missing key is a normal result, not a disk error.
func (d *Disk) Get(key []byte) ([]byte, error) {
	b, err := d.stable.Get(key)
	if notFound(err) {
		return b, err
	}
	return b, d.check("read vote", err)
}

// GetUint64 implements raft.StableStore. A missing key is a normal result, not a disk error.
func (d *Disk) GetUint64(key []byte) (uint64, error) {
	v, err := d.stable.GetUint64(key)
	if notFound(err) {
		return v, err
	}
	return v, d.check("read term", err)
}

// notFound reports whether an error means a missing key, and not a failed disk. Raft's
// in-memory store has no sentinel for it, only the same text.
func notFound(err error) bool {
	return err != nil && (errors.Is(err, raftboltdb.ErrKeyNotFound) || err.Error() == "not found")
}
