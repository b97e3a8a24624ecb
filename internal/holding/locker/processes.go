package locker

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/lockerd/lockerd/internal/host/account"
	"github.com/lockerd/lockerd/internal/rules/birth"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/pidprobe"
	"github.com/lockerd/lockerd/transport"
)

// watchPing is the time between two pings on a connection that watches processes.
const watchPing = 2 * time.Second

// ErrNoNode says that the cluster knows no node on the host of a process.
var ErrNoNode = errors.New("the host has no node")

// A Process is a pid on a host.
type Process struct {
	Host string // a name or an address
	PID  int32
}

// String returns HOST:PID.
func (p Process) String() string { return p.Host + ":" + strconv.Itoa(int(p.PID)) }

// ParseProcess reads [HOST:]PID. Without HOST, the process runs on defaultHost. An IPv6 address may
// have brackets.
func ParseProcess(text, defaultHost string) (Process, error) {
	host, i := defaultHost, strings.LastIndexByte(text, ':')
	if i > 0 {
		host = strings.TrimSuffix(strings.TrimPrefix(text[:i], "["), "]")
	}
	pid, err := pidprobe.ParsePID(text[i+1:])
	if err != nil {
		return Process{}, fmt.Errorf("%.300q: %w", text, err)
	}
	return Process{host, pid}, nil
}

// ProcessStatus is what is known about a process.
type ProcessStatus struct {
	Verdict pidprobe.Verdict
	Doubt   error // with pidprobe.Unknown: why nobody can answer, and what to do
}

// noNodeError is ErrNoNode, in the words of the cluster.
type noNodeError string

func (e noNodeError) Error() string { return string(e) }
func (noNodeError) Unwrap() error   { return ErrNoNode }

// ContainedError is the doubt of a node that runs in a container, and finds no such process there.
type ContainedError string

func (e ContainedError) Error() string { return string(e) }

// doubtOf returns the reason why the node of a host cannot answer.
func doubtOf(state transport.ProcessState, reason string) error {
	if state == transport.ProcessContained {
		return ContainedError(transport.Printable(reason))
	}
	return errors.New(transport.Printable(reason))
}

// ProcessWatch follows processes through the cluster, over one connection after another.
type ProcessWatch struct {
	births map[Process]string // the processes that are left
	tell   func(Process, ProcessStatus)
	Once   bool // the first answer for each process is enough
	Began  time.Time

	// OnlyOutside has the processes that count as ended if the cluster finds them in our own pid namespace.
	OnlyOutside map[Process]bool
}

// NewProcessWatch contacts no server. The function tell gets each report.
func NewProcessWatch(list []Process, tell func(Process, ProcessStatus)) *ProcessWatch {
	w := &ProcessWatch{births: make(map[Process]string, len(list)), tell: tell, Began: time.Now()}
	for _, p := range list {
		if (transport.Watched{Host: p.Host, PID: p.PID}).Validate() != nil {
			tell(p, ProcessStatus{Doubt: noNodeError(fmt.Sprintf("no node can have the process %.300q", p))})
		} else {
			w.births[p] = ""
		}
	}
	return w
}

// Doubt tells the same reason about all processes that are left.
func (w *ProcessWatch) Doubt(reason error) {
	for p := range w.births {
		w.tell(p, ProcessStatus{Doubt: reason})
	}
}

// Try watches at each server of the group in turn. It returns nil when no process is left.
func (w *ProcessWatch) Try(ctx context.Context, g *Group) error {
	l := g.first
	if len(w.births) == 0 {
		return nil
	}
	return l.tryEachOnce(ctx, dial, func(c *conn) error {
		ctx, cancel := context.WithCancel(ctx)
		var writer sync.WaitGroup
		defer writer.Wait()
		defer c.close()
		defer cancel()
		err := c.requireNode(ctx)
		if err != nil {
			return &againError{err} // another server may be a node
		}
		births := maps.Clone(w.births)
		writer.Go(func() { sendWatches(ctx, c, births, time.Since(w.Began)) })
		return w.read(ctx, l, c)
	})
}

// sendWatches writes the requests, and then pings. It runs beside the reader, because a server stops
// reading while its answers are not read. After a failure, the reader misses the pongs.
func sendWatches(ctx context.Context, c *conn, births map[Process]string, age time.Duration) {
	requests := []byte("user " + account.Word() + "\n") // for the share of watches
	for p, born := range births {
		requests = transport.Watched{Host: p.Host, PID: p.PID, Birth: born, Age: age}.Append(requests)
	}
	_ = c.nc.SetWriteDeadline(time.Time{}) // a long list may take long; the reader has a deadline
	_, err := c.nc.Write(requests)
	for err == nil {
		err = ctxtime.Sleep(ctx, watchPing)
		if err == nil {
			err = c.send([]byte("PING\n"))
		}
	}
}

func (w *ProcessWatch) read(ctx context.Context, l *Locker, c *conn) error {
	for len(w.births) > 0 {
		r, err := c.next(ctx, time.Now().Add(AnswerTime))
		switch {
		case err != nil:
			return err
		case r.Kind == transport.ReplyMoved:
			l.servers.moved(c.at, r.Addrs)
			return again("lock server %v is stopping", c.at)
		case r.Kind == transport.ReplyStatus && r.Status.Fault != nil:
			return fromFault(r.Status.Fault)
		case r.Kind == transport.ReplyProcess:
			w.note(r.Process)
		case r.Kind == transport.ReplyPong:
			leave := l.seekHome(c.at)
			if leave {
				return again("lock server %v: %w", c.at, errOvertaken)
			}
		}
	}
	return nil
}

func (w *ProcessWatch) note(r *transport.ProcessReport) {
	p := Process{r.Host, r.PID}
	known, ok := w.births[p]
	if !ok {
		return
	}
	if w.OnlyOutside[p] && birth.Parse(r.Birth).In(pidprobe.Here()) {
		r.State = transport.ProcessEnded
	}
	w.births[p] = r.Birth
	if w.Once || r.State == transport.ProcessEnded {
		delete(w.births, p)
	}
	switch r.State {
	case transport.ProcessAlive:
		w.tell(p, ProcessStatus{Verdict: pidprobe.Alive})
	case transport.ProcessEnded:
		w.tell(p, ProcessStatus{Verdict: pidprobe.Dead})
	case transport.ProcessNoNode:
		w.tell(p, ProcessStatus{Doubt: noNodeError(transport.Printable(r.Reason))})
	default:
		if known != r.Birth { // the process was found, but the report was skipped because this client was slow, or its node is unsure
			w.tell(p, ProcessStatus{Verdict: pidprobe.Alive})
		}
		w.tell(p, ProcessStatus{Doubt: doubtOf(r.State, r.Reason)})
	}
}
