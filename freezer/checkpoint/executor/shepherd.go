package executor

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"

	"github.com/lockerd/lockerd/freezer/checkpoint"
	"github.com/lockerd/lockerd/internal/holding/batch"
	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/product"
	"github.com/lockerd/lockerd/internal/rules/jsonname"
)

// startParentFor starts the parent of a job, under lockersh if the job has a hold. If that is not
// possible, unkept says so, as the end of a text for the user.
func (x *Executor) startParentFor(s RestartSpec, m *checkpoint.Manifest, hold *Hold) (p *parent, unkept string, err error) {
	const consequence = ", so the lock does not fail over, and a break does not end the job"
	lockersh, missing := product.FindPart("lockersh")
	switch {
	case hold == nil:
	case x.Socket == "":
		unkept = "; this node has no socket for lockersh" + consequence
	case missing != nil:
		unkept = "; lockersh is not installed on this node" + consequence
	default:
		p, err = startUnderLockersh(lockersh, batch.Moved{
			Path: procfs.Of(os.Getpid()).Path("exe"), Argv: []string{parentName, underLockersh},
			Socket: jsonname.Encode(x.Socket), Status: jsonname.Encode(s.File + statusSuffix), Notice: hold.Notice,
			Success: m.Locks[0].SuccessStatus,
		})
		return p, "", err
	}
	p, err = startParent()
	return p, unkept, err
}

func startUnderLockersh(path string, m batch.Moved) (*parent, error) {
	text, err := json.Marshal(m)
	if err != nil {
		return nil, err
	}
	command, lockersh, err := socketPair(0)
	if err != nil {
		return nil, err
	}
	defer command.Close()
	defer lockersh.Close()
	p, err := startWithSocket(&exec.Cmd{
		Path: path, Args: []string{"lockersh", batch.MovedOption, string(text)}, ExtraFiles: []*os.File{command, lockersh},
	})
	if err == nil {
		p.shepherded = true
	}
	return p, err
}

// describeResumed reads the hold that [Locks.Resume] has made.
func describeResumed(ctx context.Context, locks Locks, saved checkpoint.Lock, fence uint64) (*batch.MovedHold, error) {
	holds, err := locks.Holds(ctx, saved.Name)
	if err != nil {
		return nil, err
	}
	for _, h := range holds {
		if h.Fence != fence {
			continue
		}
		moved := &batch.MovedHold{Owner: jsonname.Encode(h.Owner), Fence: fence, Failover: h.Failover, PinnedBy: jsonname.Encode(saved.PinnedBy)}
		moved.WritesTo = jsonname.Encode(saved.WritesTo)
		for _, name := range h.Locks {
			moved.Locks = append(moved.Locks, jsonname.Encode(name))
		}
		return moved, nil
	}
	return nil, fmt.Errorf("the hold with fence %d is over", fence)
}
