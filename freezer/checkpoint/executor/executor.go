package executor

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/lockerd/lockerd/freezer/checkpoint"
)

// The actions of an [Executor].
const (
	// ActionCheckpoint writes a job to a file. See [CheckpointSpec].
	ActionCheckpoint = "checkpoint"
	// ActionRestart starts a job again from its file. See [RestartSpec].
	ActionRestart = "restart"
)

// CheckpointSpec says which job to checkpoint. Either PID or Lock is set.
type CheckpointSpec struct {
	PID  int    `json:"pid,omitempty"`  // with all its descendants
	Lock string `json:"lock,omitempty"` // saves the job that holds this lock; the lock must have one holder
	File string `json:"file"`
	// After says what becomes of the processes: "run" (the default), "stop" or "kill".
	After string `json:"after,omitempty"`
	// Suspend asks the table to suspend the lock, and to keep it for the job. The job is then
	// killed.
	Suspend bool `json:"suspend,omitempty"`
	Zstd    bool `json:"zstd,omitempty"`
}

// RestartSpec says which job to restart.
type RestartSpec struct {
	File string `json:"file"`
	// If Lock is set, the restart is refused unless the job's suspended hold includes this lock.
	Lock string `json:"lock,omitempty"`
	// NewPIDs restarts the job in a new pid namespace.
	NewPIDs     bool                    `json:"new_pids,omitempty"`
	Relocations []checkpoint.Relocation `json:"relocate,omitempty"`
	// Trust allows a file that users other than root could have written.
	Trust bool `json:"trust,omitempty"`
}

// Hold is a hold in the lock table.
type Hold struct {
	Fence     uint64
	Locks     []string
	Owner     string
	Mode      string
	Host      string
	PID       int
	Start     uint64 // clock ticks since boot; 0 if not known
	Here      bool   // the process is in this node's pid namespace, or from an earlier boot of this host
	Over      bool   // the process is from an earlier boot of this host, and so has ended
	Suspended bool
	By        string // the user who suspended the hold
	Context   string // if Suspended: the path of the job's context file
	ContextID string // Manifest.ID of that file
	Job       uint64 // the fence that the hold had when its job was saved
	Ended     bool   // the job of the suspended hold is known to have ended
	Resumed   bool   // Locks.Resume has succeeded, but Locks.Runs has not been called yet
	// The hold's failover time, and its notice before a break. A suspended hold has those that it will get back.
	Failover, Notice time.Duration
	PinnedBy         string // what keeps the hold from failing over, or ""
	WritesTo         string // the path, if writes to a network file system do that
}

// Locks is the lock table.
type Locks interface {
	// Holds returns the holds of a lock. If lock is "", it returns the holds of this host's
	// processes.
	Holds(ctx context.Context, lock string) ([]Hold, error)
	// Suspend tells the table to keep a hold for a job that is saved in a file. The call may
	// be repeated.
	Suspend(ctx context.Context, fence uint64, file, id string) error
	// Ended tells the table that the job of a suspended hold has ended. Resume refuses the hold
	// until then. h normally comes from Holds. A caller that has just suspended the hold itself
	// need only fill in Fence, Context and ContextID.
	Ended(ctx context.Context, h Hold) error
	// Resume gives a suspended hold to a restored process of this host. id identifies the file
	// from which the process was restored. Resume returns the new fence.
	Resume(ctx context.Context, fence uint64, id string, pid int) (uint64, error)
	// Runs tells the table that the restored process now runs. If the process ends before
	// this call, the hold is suspended again.
	Runs(ctx context.Context, fence uint64, pid int) error
	// Refused reports whether an error of these methods means that the table refused. Other
	// errors mean that it did not answer.
	Refused(error) bool
}

// Executor carries out orders.
type Executor struct {
	// Socket is the path of a client port of this node, at which root may use every hold. With it, a job
	// with a lock is restarted under lockersh, if that is installed. Set it before the first order.
	Socket string

	records    string   // directory for records of unfinished work, see Executor.record
	oldRecords []string // records that earlier executors left
	log        func(text string, args ...any)
	work       sync.WaitGroup
	ctx        context.Context // ends with Close
	stop       context.CancelFunc
}

// New returns an Executor. It records its unfinished work in the directory records, for the next
// executor. The directory is created when it is needed; with "", no records are kept. Background
// work reports to log, which may be nil; its args are key-value pairs.
func New(records string, log func(text string, args ...any)) *Executor {
	if log == nil {
		log = func(string, ...any) {}
	}
	x := &Executor{records: records, log: log}
	if records != "" {
		x.oldRecords = listRecords(records)
	}
	x.ctx, x.stop = context.WithCancel(context.Background())
	return x
}

// Close cancels the background work and waits for its end. Jobs that were restarted live on.
func (x *Executor) Close() error {
	x.stop()
	x.work.Wait()
	return nil
}

// Prepare checks the order, and returns an error if it cannot be carried out. Prepare itself
// changes nothing.
func (x *Executor) Prepare(ctx context.Context, order uint64, action string, spec []byte, locks Locks) (*Prepared, error) {
	p := &Prepared{done: make(chan struct{})}
	var err error
	switch action {
	case ActionCheckpoint:
		var s CheckpointSpec
		if err = readSpec(spec, &s); err == nil {
			p.run, err = x.prepareCheckpoint(ctx, order, s, locks)
		}
	case ActionRestart:
		var s RestartSpec
		if err = readSpec(spec, &s); err == nil {
			p.run, err = x.prepareRestart(ctx, order, s, locks)
		}
	default:
		err = fmt.Errorf("there is no action %q", action)
	}
	if err != nil {
		return nil, err
	}
	return p, nil
}

// maxSpec bounds a spec, in bytes.
const maxSpec = 8 << 10

func readSpec(text []byte, spec any) error {
	if len(text) > maxSpec {
		return fmt.Errorf("the spec is longer than %d bytes", maxSpec)
	}
	d := json.NewDecoder(bytes.NewReader(text))
	if err := d.Decode(spec); err != nil {
		return fmt.Errorf("read the spec: %w", err)
	}
	if _, err := d.Token(); err != io.EOF {
		return errors.New("read the spec: there is more text after its end")
	}
	return nil
}

func checkFile(path string) error {
	switch {
	case path == "":
		return errors.New("the name of the file is missing")
	case !filepath.IsAbs(path) || filepath.Clean(path) != path:
		return fmt.Errorf("%q: the file is on the node, so give its absolute path, without ., .. and //", path)
	case strings.ContainsFunc(path, func(r rune) bool { return r < ' ' || r == 0x7f }):
		return fmt.Errorf("%q: the name has control characters", path)
	}
	return nil
}

// Prepared is an order that can be carried out. The order ends when Thaw is called. The methods
// are those of cluster.Prepared, whose names come from freeze orders. Here, Freeze carries out
// a checkpoint or a restart.
type Prepared struct {
	run  func(ctx context.Context) (text string, err error)
	once sync.Once
	done chan struct{}
}

// Freeze carries out the order. It gives up when ctx ends. After an error everything is as
// before, unless the error says otherwise.
func (p *Prepared) Freeze(ctx context.Context) (text string, err error) { return p.run(ctx) }

// Renew does nothing: a checkpoint or restart has no lease. Only Freeze's context limits its time.
func (p *Prepared) Renew() {}

// Thaw ends the order.
func (p *Prepared) Thaw() error {
	p.once.Do(func() { close(p.done) })
	return nil
}

// Done is closed by Thaw.
func (p *Prepared) Done() <-chan struct{} { return p.done }

// Err always returns nil.
func (p *Prepared) Err() error { return nil }

// Cause returns why the order ended: Thaw was called.
func (p *Prepared) Cause() string { return "asked" }
