package main

import (
	"bufio"
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"math"
	"net"
	"net/http"
	"net/http/httputil"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/cmd/internal/docker"
	"github.com/lockerd/lockerd/internal/host/procfs"
)

// This file passes the job's requests on. It is no HTTP proxy, because the engine leaves HTTP in ways that
// a proxy does not know: it takes over a connection without an Upgrade, and in the middle of a body.
// So the relay reads only the heads of requests, and passes on each answer byte for byte.

const (
	// maxHead is the largest head of a request, in bytes. It is the limit of the engine's HTTP server.
	maxHead = http.DefaultMaxHeaderBytes + 4096
	// maxBody is the largest body of a request to create a container or to start an exec, in bytes.
	maxBody = 8 << 20
)

func (r *relay) serveJob(l net.Listener) {
	acceptAll(l, func(c net.Conn) {
		head := &io.LimitedReader{R: c}
		job := &jobConn{UnixConn: c.(*net.UnixConn), head: head, in: bufio.NewReader(head)}
		peer := docker.PeerOf(c)
		up := upModeOf(procfs.Of(peer).Args())
		refusal := sync.OnceValue(func() error { return r.checkPeer(peer) })
		for open := true; open; {
			q, err := job.nextRequest()
			switch {
			case err == io.EOF:
				return
			case err != nil:
				job.refuse(http.StatusBadRequest, err)
				return
			case refusal() != nil:
				job.refuse(http.StatusForbidden, refusal())
				return
			}
			if up != "" {
				q.Header.Set(upHeader, string(up))
			}
			open = r.pass(q)
		}
	})
}

// pass passes on one request and its answer. It reports whether the connection can carry another one.
func (r *relay) pass(q *request) (open bool) {
	s, err := r.follow(q)
	if s.followed != "" {
		defer r.unfollow(s.followed)
	}
	// The engine completes a start even if its client dies, and we must learn when that is done. So the
	// engine hears of the client's end only after it has answered.
	mayEnd := make(chan struct{})
	answered := sync.OnceFunc(func() {
		if s.starts != nil {
			r.answered(s.starts)
		}
		close(mayEnd)
	})
	defer answered()
	if s.starts == nil {
		answered()
	}
	var engine *net.UnixConn
	if err == nil {
		engine, err = r.engine.dial()
	}
	if err != nil {
		q.job.refuse(http.StatusBadGateway, err)
		return false
	}
	defer engine.Close()

	sent, watched := make(chan error, 1), make(chan struct{})
	go func() {
		defer close(watched)
		err := q.send(engine)
		sent <- err
		if err != nil {
			_ = q.job.CloseRead() // the client learns that its input has no reader
		}
		q.job.passEnd(engine, mayEnd)
	}()
	open = q.passAnswer(engine, answered)
	if !open {
		_ = q.job.CloseWrite()
	}
	if open || q.isTunnel() { // the client may send on after the end of the answer
		open = <-sent == nil && open
	}
	_ = engine.SetDeadline(time.Now())
	_ = q.job.SetReadDeadline(time.Now())
	<-watched
	_ = q.job.SetReadDeadline(time.Time{})
	return open
}

// jobConn is a connection from a client in the job.
type jobConn struct {
	*net.UnixConn
	head *io.LimitedReader // limits the head of a request
	in   *bufio.Reader
}

func (c *jobConn) nextRequest() (*request, error) {
	c.head.N = maxHead
	defer func() { c.head.N = math.MaxInt64 }()
	for { // a server skips empty lines before a request (RFC 9112, section 2.2)
		next, err := c.in.Peek(1)
		if err != nil {
			return nil, io.EOF
		}
		if next[0] != '\r' && next[0] != '\n' {
			break
		}
		_, _ = c.in.Discard(1)
	}
	q, err := http.ReadRequest(c.in)
	if err != nil {
		return nil, fmt.Errorf("cannot read the request: %w", err)
	}
	return &request{Request: q, job: c}, nil
}

// refuse answers in place of the engine. The connection ends after that.
func (c *jobConn) refuse(status int, cause error) {
	text := "lockersh --docker: " + cause.Error() + "\n"
	answer := http.Response{
		StatusCode: status, ProtoMajor: 1, ProtoMinor: 1, Close: true, Header: http.Header{"Content-Type": {"text/plain; charset=utf-8"}},
		Body: io.NopCloser(strings.NewReader(text)), ContentLength: int64(len(text)),
	}
	_ = answer.Write(c)
	// A client that cannot finish its request would report that, and not the answer.
	_ = c.CloseWrite()
	_ = c.SetReadDeadline(time.Now().Add(engineTime))
	_, _ = io.Copy(io.Discard, c.in)
}

// passEnd tells the engine when the client has ended its input, and when it has gone. It returns earlier
// at the read deadline.
func (c *jobConn) passEnd(engine *net.UnixConn, mayEnd <-chan struct{}) {
	_, err := c.in.Peek(1)
	if err == io.EOF {
		<-mayEnd
		_ = engine.CloseWrite()
	}
	raw, err := c.SyscallConn()
	if err == nil {
		err = raw.Read(func(fd uintptr) bool {
			state := []unix.PollFd{{Fd: int32(fd)}} // poll(2) always reports a hang-up
			_, _ = unix.Poll(state, 0)
			return state[0].Revents&unix.POLLHUP != 0
		})
	}
	if err == nil {
		<-mayEnd
		_ = engine.Close()
	}
}

// A request is one whose head has been read.
type request struct {
	*http.Request
	job    *jobConn
	peeked bytes.Buffer // of a tunnel: the bytes after the head that have been read
}

// isTunnel reports whether the engine may take the connection over. All bytes after the head then pass
// unread.
//
// The relay adds "Connection: close" to these requests, so that no start can hide behind a refused one. The connection
// therefore closes after a detached exec, and after an attach that the engine refuses. HTTP clients connect again by
// themselves.
func (q *request) isTunnel() bool {
	object, verb := parsePath(q.URL.Path)
	return verb == "attach" || isExec(object) || q.Header.Get("Upgrade") != "" || q.ProtoMajor > 1
}

// inviteBody answers an "Expect: 100-continue", for a body that we read before the engine does.
func (q *request) inviteBody() {
	if strings.EqualFold(q.Header.Get("Expect"), "100-continue") && q.ProtoAtLeast(1, 1) {
		q.Header.Del("Expect")
		_, _ = io.WriteString(q.job, "HTTP/1.1 100 Continue\r\n\r\n") // the read that follows would fail too
	}
}

// editBody reads the body, and puts the result of edit in its place.
func (q *request) editBody(edit func([]byte) []byte) error {
	q.inviteBody()
	body, err := io.ReadAll(http.MaxBytesReader(nil, q.Body, maxBody))
	if err != nil {
		return fmt.Errorf("cannot read the request, which may have %d bytes: %w", maxBody, err)
	}
	body = edit(body)
	q.Body, q.TransferEncoding = io.NopCloser(bytes.NewReader(body)), nil
	q.Header.Set("Content-Length", strconv.Itoa(len(body)))
	return nil
}

// peekJSON decodes the first value in the body of a tunnel. Like the engine, it does not wait for the
// body's end.
func (q *request) peekJSON(value any) {
	q.inviteBody()
	body := io.TeeReader(io.LimitReader(q.job.in, maxBody), &q.peeked)
	if q.TransferEncoding != nil {
		body = httputil.NewChunkedReader(body)
	} else {
		body = io.LimitReader(body, q.ContentLength)
	}
	_ = json.NewDecoder(body).Decode(value) // the engine refuses a wrong body
}

// head returns the request line and the headers for the engine.
func (q *request) head() *bytes.Buffer {
	head := bytes.NewBufferString(q.Method + " " + q.URL.RequestURI() + " " + q.Proto + "\r\n")
	if q.ProtoMajor == 1 { // the preface of HTTP/2 has no headers
		q.Header.Set("Host", q.Host)
		q.Header["Transfer-Encoding"] = q.TransferEncoding
		if q.isTunnel() { // if the engine refuses it, no further request may pass unread
			q.Header.Add("Connection", "close")
		}
		_ = q.Header.Write(head) // cannot fail for a buffer
	}
	head.WriteString("\r\n")
	return head
}

// send passes the request on. A tunnel lasts until the end of the client's input.
func (q *request) send(engine io.Writer) error {
	_, err := q.head().WriteTo(engine)
	switch {
	case err != nil:
	case q.isTunnel():
		_, err = io.Copy(engine, io.MultiReader(&q.peeked, q.job.in))
	case q.TransferEncoding == nil:
		_, err = io.Copy(engine, q.Body)
	default:
		_, err = io.Copy(httputil.NewChunkedWriter(engine), q.Body)
		if err == nil {
			_, err = io.WriteString(engine, "0\r\n\r\n")
		}
	}
	return err
}

// passAnswer copies the engine's answer to the client. It calls answered before the client gets the head,
// because the client's next request may come at once, on another connection. It reports whether this
// connection stays open.
func (q *request) passAnswer(engine io.Reader, answered func()) (open bool) {
	defer answered()
	if q.ProtoMajor > 1 { // the answer to the preface of HTTP/2 has no head
		_, _ = io.Copy(q.job, engine)
		return false
	}
	var unsent bytes.Buffer
	out := &heedless{&unsent}
	in := bufio.NewReader(io.TeeReader(engine, out))
	answer, err := http.ReadResponse(in, q.Request)
	for err == nil && isInterim(answer.StatusCode) {
		_, _ = q.job.Write(unsent.Next(unsent.Len() - in.Buffered())) // the rest is of the next head
		answer, err = http.ReadResponse(in, q.Request)
	}
	answered()
	out.Writer = q.job
	_, _ = unsent.WriteTo(out)
	if err != nil || q.isTunnel() {
		_, _ = io.Copy(q.job, engine)
		return false
	}
	_, err = io.Copy(io.Discard, answer.Body)
	return err == nil && !answer.Close && !q.Close
}

func isInterim(status int) bool {
	return status < http.StatusOK && status != http.StatusSwitchingProtocols
}

// heedless is a writer that hides errors. passEnd notices a client that has gone.
type heedless struct{ io.Writer }

func (w heedless) Write(text []byte) (int, error) {
	_, _ = w.Writer.Write(text)
	return len(text), nil
}
