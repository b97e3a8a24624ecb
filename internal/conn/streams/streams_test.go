package streams

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/lockerd/lockerd/transport"
)

// pair returns a Conn at each end of a TCP connection. The server calls the function serve for
// each stream.
func pair(t testing.TB, serve func(*Stream)) (client, server *Conn) {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	near, err := net.Dial("tcp", ln.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	far, err := ln.Accept()
	if err != nil {
		t.Fatal(err)
	}
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	t.Cleanup(func() { near.Close() })
	client = New(near, Config{Unused: time.Minute, WriteTimeout: 10 * time.Second})
	server = New(far, Config{Unused: time.Minute, WriteTimeout: 10 * time.Second, Accept: func(s *Stream) {
		running.Go(func() { serve(s) })
	}})
	running.Go(func() { _ = client.Run() })
	running.Go(func() { _ = server.Run() })
	return client, server
}

func open(t testing.TB, c *Conn) *Stream {
	t.Helper()
	s, err := c.Open()
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func echo(s *Stream) {
	_, _ = io.Copy(s, struct{ io.Reader }{s})
	_ = s.Close()
}

// TestStreamsDoNotMix sends different bytes on many streams at the same time.
func TestStreamsDoNotMix(t *testing.T) {
	client, _ := pair(t, echo)
	var senders sync.WaitGroup
	defer senders.Wait()
	for i := range 50 {
		s := open(t, client)
		sent := bytes.Repeat([]byte(fmt.Sprintf("%d,", i)), 1+rand.IntN(60_000))
		senders.Go(func() {
			if _, err := s.Write(sent); err != nil {
				t.Errorf("write: %v", err)
			}
			_ = s.CloseWrite()
		})
		senders.Go(func() {
			got, err := io.ReadAll(s)
			if err != nil || !bytes.Equal(got, sent) {
				t.Errorf("stream %d: got %d bytes, want the %d that were sent; %v", i, len(got), len(sent), err)
			}
			_ = s.Close()
		})
	}
}

func TestStreamEndsWithItsConnection(t *testing.T) {
	accepted := make(chan *Stream, 2)
	client, _ := pair(t, func(s *Stream) { accepted <- s })
	first := open(t, client)
	far := <-accepted
	second := open(t, client)
	if far.HasEnded() {
		t.Error("a new stream has ended")
	}
	_ = first.Close()
	if n, err := far.Read(make([]byte, 1)); err != io.EOF {
		t.Errorf("read after the other side has closed: %d, %v; want EOF", n, err)
	}
	if _, err := first.Read(make([]byte, 1)); !errors.Is(err, net.ErrClosed) {
		t.Errorf("read after Close: %v", err)
	}
	if !far.HasEnded() {
		t.Error("the stream that the other side has closed has not ended")
	}
	far = <-accepted
	_ = second.NetConn().Close()
	for _, s := range []*Stream{second, far} {
		if _, err := s.Read(make([]byte, 1)); err == nil {
			t.Error("read without a connection: no error")
		}
	}
	if _, err := client.Open(); err == nil {
		t.Error("a stream was opened without a connection")
	}
}

// TestReadDeadline moves deadlines in all ways that the client port uses.
func TestReadDeadline(t *testing.T) {
	client, _ := pair(t, echo)
	s := open(t, client)
	expired := func(what string) {
		t.Helper()
		if _, err := s.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("%s: got %v, want an expired deadline", what, err)
		}
	}
	_ = s.SetReadDeadline(time.Now().Add(time.Hour))
	_ = s.SetReadDeadline(time.Now().Add(20 * time.Millisecond))
	expired("an earlier deadline")
	_ = s.SetReadDeadline(time.Now().Add(10 * time.Millisecond))
	later := time.Now().Add(100 * time.Millisecond)
	_ = s.SetReadDeadline(later)
	if expired("a later deadline"); time.Now().Before(later) {
		t.Error("Read has ended at the old deadline")
	}
	_ = s.SetReadDeadline(time.Time{})
	time.AfterFunc(20*time.Millisecond, func() { _ = s.SetReadDeadline(time.Unix(1, 0)) })
	expired("a deadline in the past, set while Read waits")
	_ = s.SetReadDeadline(time.Time{})
	if _, err := s.Write([]byte("x")); err != nil {
		t.Fatal(err)
	}
	if n, err := s.Read(make([]byte, 4)); n != 1 || err != nil {
		t.Errorf("after all deadlines: %d bytes, %v", n, err)
	}
	_ = s.Close()
}

// TestSlowReaderIsBounded does not read from one of two streams. That stream fails, and the
// other one still works.
func TestSlowReaderIsBounded(t *testing.T) {
	client, _ := pair(t, func(s *Stream) {
		if s.number == 1 {
			_, _ = s.Write(make([]byte, 2*maxUnread))
			return
		}
		echo(s)
	})
	slow, quick := open(t, client), open(t, client)
	for !slow.HasEnded() {
		time.Sleep(time.Millisecond)
	}
	if _, err := io.ReadAll(slow); !errors.Is(err, errOverrun) {
		t.Errorf("the slow reader got %v, want %v", err, errOverrun)
	}
	_, _ = quick.Write([]byte("x"))
	if n, err := quick.Read(make([]byte, 1)); n != 1 {
		t.Errorf("another stream: %v", err)
	}
}

// TestWriteWaits writes to a side that never reads. Write waits, and returns at its deadline.
func TestWriteWaits(t *testing.T) {
	near, far := net.Pipe()
	defer far.Close()
	c := New(near, Config{Unused: time.Minute, WriteTimeout: time.Minute})
	done := make(chan struct{})
	go func() { _ = c.Run(); close(done) }()
	s := open(t, c)
	_ = s.SetWriteDeadline(time.Now().Add(50 * time.Millisecond))
	if n, err := s.Write(make([]byte, 10*maxUnsent)); n < maxUnsent || n > 3*maxUnsent || !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("wrote %d bytes, %v; want about %d and an expired deadline", n, err, maxUnsent)
	}
	_ = far.Close()
	<-done
}

// TestWriteEndsWithTheConnection ends the connection while a Write without a deadline waits
// for room.
func TestWriteEndsWithTheConnection(t *testing.T) {
	near, far := net.Pipe()
	c := New(near, Config{Unused: time.Minute, WriteTimeout: time.Minute})
	done := make(chan struct{})
	go func() { _ = c.Run(); close(done) }()
	s := open(t, c)
	written := make(chan error)
	go func() {
		_, err := s.Write(make([]byte, 10*maxUnsent))
		written <- err
	}()
	for waits := false; !waits; time.Sleep(time.Millisecond) {
		c.mu.Lock()
		waits = c.room != nil
		c.mu.Unlock()
	}
	_ = far.Close()
	if err := <-written; err == nil {
		t.Error("the write succeeded without a connection")
	}
	<-done
}

// TestPipelinedInputIsFreed reads from a stream that always has more unread input.
func TestPipelinedInputIsFreed(t *testing.T) {
	near, far := net.Pipe()
	defer far.Close()
	memory := transport.NewMemory(64 << 10)
	c := New(near, Config{Unused: time.Minute, WriteTimeout: time.Minute, Memory: memory})
	s := open(t, c)
	s.receive(make([]byte, 8<<10))
	for range 10_000 {
		s.receive(make([]byte, 1<<10))
		if n, err := s.Read(make([]byte, 1<<10)); n != 1<<10 || err != nil {
			t.Fatalf("read %d bytes, %v", n, err)
		}
	}
	if cap(s.in) > 64<<10 {
		t.Errorf("%d bytes are kept for 8 KiB of unread input", cap(s.in))
	}
	if s.receive(make([]byte, 100<<10)); !s.HasEnded() {
		t.Error("input was accepted beyond the limit for all connections")
	}
	_ = s.Close()
	if !memory.Reserve(64 << 10) {
		t.Error("the memory of a closed stream is still reserved")
	}
}

// TestDrain closes the connection when its last stream has ended, and not before.
func TestDrain(t *testing.T) {
	streams := make(chan *Stream, 1)
	client, server := pair(t, func(s *Stream) { streams <- s })
	s := open(t, client)
	far := <-streams
	server.Drain()
	_, _ = far.Write([]byte("last words"))
	_ = far.Close()
	if b, err := io.ReadAll(s); string(b) != "last words" {
		t.Errorf("got %q, %v", b, err)
	}
	for ended := false; !ended; time.Sleep(time.Millisecond) {
		client.mu.Lock()
		ended = client.err != nil
		client.mu.Unlock()
	}
}

// FuzzFrames sends arbitrary bytes to a server.
func FuzzFrames(f *testing.F) {
	f.Add([]byte("\x00\x00\x00\x02d\x01x\x00\x00\x00\x01e\x01"))
	f.Add([]byte("\x00\x00\x00\x00d"))
	f.Add([]byte("\xff\x00\x00\x00d"))
	f.Fuzz(func(t *testing.T, b []byte) {
		near, far := net.Pipe()
		var sessions sync.WaitGroup
		c := New(far, Config{Unused: time.Minute, WriteTimeout: time.Second, Accept: func(s *Stream) {
			sessions.Go(func() { echo(s) })
		}})
		go func() { _, _ = io.Copy(io.Discard, near) }()
		go func() { _, _ = near.Write(b); _ = near.Close() }()
		_ = c.Run()
		sessions.Wait()
	})
}

// The other side drops bytes that follow the end of a stream, so Write must not report success.
func TestWriteAfterCloseFails(t *testing.T) {
	client, _ := pair(t, echo)
	for name, end := range map[string]func(*Stream) error{"Close": (*Stream).Close, "CloseWrite": (*Stream).CloseWrite} {
		s := open(t, client)
		if err := end(s); err != nil {
			t.Fatal(err)
		}
		if n, err := s.Write([]byte("late")); n != 0 || !errors.Is(err, net.ErrClosed) {
			t.Errorf("Write after %s: got %d, %v; want 0, %v", name, n, err, net.ErrClosed)
		}
	}
}
