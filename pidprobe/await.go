package pidprobe

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"strconv"
	"time"
)

// AwaitDeath returns nil when a process has ended. For a process of another host it asks that
// host's server once a second. If the server supports death notices, AwaitDeath returns at
// once after the death. While the server does not answer, AwaitDeath keeps waiting, since the
// process may be alive. Errors are [ErrPID], [ErrNoHost], the context's error, or the reason
// why it cannot wait.
func (c *Client) AwaitDeath(ctx context.Context, host string, pid int32) error {
	if pid < 1 {
		return ErrPID
	}
	if c.Local(host) {
		p, err := Lookup(pid)
		switch {
		case errors.Is(err, ErrDead) && inContinuedJobs(pid) == Dead:
			return nil
		case err != nil:
			p = Process{PID: pid}
		}
		p.Bare = true
		return Await(ctx, p)
	}
	addrs, err := c.resolve(ctx, host)
	if err != nil {
		return err
	}
	w := remoteWatch{host: host, pid: pid, since: c.Since}
	defer w.close()
	for try := 0; ; {
		next := time.Now().Add(askWait)
		v, again := w.ask(ctx, addrs[try%len(addrs)], next)
		switch {
		case v == Dead:
			return nil
		case again:
			continue
		case v == Unknown:
			// No answer. The server may be unreachable. Or the process is alive: a server that
			// sends no death notices does not answer an IfDead question then. Send the next
			// question from a new socket, for which the kernel looks up the route again. Any
			// notice that was promised to the old socket is lost.
			w.close()
			try++
		}
		select {
		case <-time.After(time.Until(next)):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// remoteWatch waits for the end of one process of another host.
type remoteWatch struct {
	host  string
	pid   int32
	since time.Time // see Client.Since
	birth []byte    // the last birth that the server has sent; it identifies the process (see birth.go)
	conn  net.Conn  // nil at first, and after a question without an answer
}

// ask sends one question, and reads answers up to the deadline until. It returns earlier if the
// process is dead, or if a death notice has come. The verdict is [Alive] only if the server has
// promised to send a notice. If again is true, the notice has come, and the caller must repeat
// the question at once.
func (w *remoteWatch) ask(ctx context.Context, addr netip.AddrPort, until time.Time) (v Verdict, again bool) {
	if w.conn == nil {
		// On a connected socket, the kernel drops datagrams from other addresses.
		var d net.Dialer
		conn, err := d.DialContext(ctx, "udp", addr.String())
		if err != nil {
			return Unknown, false
		}
		w.conn = conn
	}
	conn := w.conn
	if conn.SetReadDeadline(until) != nil {
		return Unknown, false
	}
	stop := context.AfterFunc(ctx, func() { _ = conn.SetReadDeadline(time.Unix(1, 0)) })
	defer stop()
	if _, err := conn.Write(appendQuestion(nil, w.pid, w.host, IfDead|wantNotice, w.birthOrAge())); err != nil {
		return Unknown, false
	}
	// A server that will send a notice puts the process's birth into its answer. The notice
	// itself is an UNKN datagram. If the process ends right after the question, the notice may
	// overtake the answer, so we accept the two in either sequence.
	//
	// But UNKN alone does not count as a notice. A very old server may answer every question
	// with UNKN, and we would then ask it in a tight loop.
	noticed := false
	var buf [maxDatagram]byte
	for {
		n, err := conn.Read(buf[:])
		if err != nil {
			return v, false
		}
		a, ok := parseAnswer(buf[:n])
		switch {
		case !ok || a.pid != w.pid || string(a.host) != w.host:
			continue
		case a.verdict == Dead:
			return Dead, false
		case a.verdict == Unknown:
			noticed = true
		case len(a.birth) > 0:
			w.birth = append(w.birth[:0], a.birth...)
			v = Alive
		}
		if noticed && v == Alive {
			return v, true
		}
	}
}

func (w *remoteWatch) birthOrAge() []byte {
	if w.birth != nil || w.since.IsZero() {
		return w.birth
	}
	return strconv.AppendInt([]byte(agePrefix), time.Since(w.since).Milliseconds(), 10)
}

func (w *remoteWatch) close() {
	if w.conn != nil {
		w.conn.Close()
		w.conn = nil
	}
}
