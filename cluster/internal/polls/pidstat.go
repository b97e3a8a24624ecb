package polls

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"

	"github.com/lockerd/lockerd/pidprobe"
)

// Remote asks the pidstatds of other hosts whether processes live. Ask and Receive
// are called by one goroutine, Lookup by others at the same time.
type Remote interface {
	// Lookup finds the addresses of a host. If there are several addresses, the name may stand
	// for several hosts. Lookup fails if the name has no address, or if addressesToAsk refuses
	// the addresses.
	Lookup(ctx context.Context, host string) ([]netip.Addr, error)
	// Ask sends a question, and does not wait for its answer.
	Ask(ctx context.Context, at netip.Addr, pid int32) error
	// Receive waits for the next answer that says that a process is dead.
	Receive(ctx context.Context) (at netip.Addr, pid int32, err error)
	// OnAnswer makes Receive call f for every answer, also about a live process.
	OnAnswer(f func(at netip.Addr, pid int32))
	Close() error
}

// errThisHost says that no question is sent for a host name, because the name resolves to this
// host, or to an unspecified or multicast address.
var errThisHost = errors.New("the name means this host")

// pidstats is a Remote that speaks the pidstat protocol over one socket.
type pidstats struct {
	client  pidprobe.Client
	stream  *pidprobe.Stream
	watches bool // this host's processes are watched by this node

	heard func(at netip.Addr, pid int32) // may be nil
}

// NewPidstats returns a Remote that asks the pidstatds at a port. If watches is true, this
// node watches the processes of its own host.
func NewPidstats(port uint16, watches bool) (*pidstats, error) {
	p := &pidstats{client: pidprobe.Client{Port: port}, watches: watches}
	var err error
	p.stream, err = p.client.Stream()
	return p, err
}

// Lookup implements Remote.
func (p *pidstats) Lookup(ctx context.Context, host string) ([]netip.Addr, error) {
	found, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	if err != nil {
		return nil, err
	}
	own, err := net.InterfaceAddrs()
	if err != nil {
		return nil, fmt.Errorf("learn this host's addresses: %w", err)
	}
	return addressesToAsk(found, own, p.watches)
}

// addressesToAsk checks the addresses of a host's name, and returns those that may be asked. If
// watches is true, this node watches the processes of its own host.
//
// A name may resolve to a loopback address, for example localhost, or a host's own name in its
// /etc/hosts. Each host resolves such a name to itself, so this node might ask the wrong
// pidstatd. The result is errThisHost, as it is for an unspecified or multicast address.
//
// A name may also resolve to a non-loopback address of this host. If watches is false, that address
// may be asked. If watches is true, the result is errThisHost, because a question is needless or unsafe.
// It is needless for one of this host's known names: the node already watches the process. It is unsafe
// for any other name, which may belong to a container that shares the host's address but has its own
// pids. The host's pidstatd would then check the wrong process.
func addressesToAsk(found []netip.Addr, own []net.Addr, watches bool) ([]netip.Addr, error) {
	var v4, v6 []netip.Addr
	for _, a := range found {
		a = a.Unmap()
		switch {
		case a.IsLoopback(), a.IsUnspecified(), a.IsMulticast():
			return nil, errThisHost
		case a.Is4():
			v4 = append(v4, a)
		default:
			v6 = append(v6, a)
		}
		for _, o := range own {
			if n, ok := o.(*net.IPNet); ok && watches && n.IP.Equal(a.WithZone("").AsSlice()) {
				return nil, errThisHost
			}
		}
	}
	// If a host has IPv4 and IPv6 addresses, use IPv4, because IPC::Locker's pidstatd has IPv4 only.
	if len(v4) > 0 {
		return v4, nil
	}
	return v6, nil
}

// Ask implements Remote. The question contains the address in place of the host's name.
// pidstatd repeats the address in its answer, so Receive can return it.
func (p *pidstats) Ask(ctx context.Context, at netip.Addr, pid int32) error {
	err := p.stream.Request(ctx, at.String(), pid, pidprobe.AllAnswers)
	if !errors.Is(err, pidprobe.ErrPending) {
		return err
	}
	// Questions to hosts without a pidstatd stay unanswered. They pile up, and after some
	// minutes the stream reaches its limit. Replace it with a new stream, which has no pending
	// questions.
	s, err := p.client.Stream()
	if err != nil {
		return err
	}
	_ = p.stream.Close()
	p.stream = s
	return p.stream.Request(ctx, at.String(), pid, pidprobe.AllAnswers)
}

// Receive implements Remote.
func (p *pidstats) Receive(ctx context.Context) (netip.Addr, int32, error) {
	for {
		a, err := p.stream.Receive(ctx)
		switch {
		case err != nil && ctx.Err() != nil:
			return netip.Addr{}, 0, ctx.Err()
		case err != nil:
			return netip.Addr{}, 0, err
		}
		at, err := netip.ParseAddr(a.Host)
		if err != nil {
			continue // not the answer to a question that Ask has sent
		}
		if p.heard != nil {
			p.heard(at, a.PID)
		}
		if a.Verdict == pidprobe.Dead {
			return at, a.PID, nil
		}
	}
}

// OnAnswer implements Remote.
func (p *pidstats) OnAnswer(f func(netip.Addr, int32)) { p.heard = f }

// Close implements Remote.
func (p *pidstats) Close() error { return p.stream.Close() }
