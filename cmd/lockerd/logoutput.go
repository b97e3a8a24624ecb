package main

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
)

const (
	// maxBacklog is how many bytes of the log may wait for their reader.
	maxBacklog = 1 << 20

	// lineWait is how long a line that finds no backlog waits for its own write. So while the reader keeps up,
	// the log has every line before a panic or SIGKILL.
	lineWait = 100 * time.Millisecond

	// readerHangs is how long one write may take before a full backlog loses lines. It is below Raft's timeouts.
	readerHangs = 500 * time.Millisecond

	// exitWait is how long an exit waits for a reader that takes nothing.
	exitWait = 5 * time.Second
)

// logOutput passes the log to a reader that may hang, such as a container runtime. Raft logs on the
// goroutine that also votes, so a write must never wait long.
//
// Lines wait in a backlog. A full backlog waits for a slow reader. If the reader hangs, the oldest lines are
// dropped, because the newest ones say why lockerd has ended. A warning takes their place in the log.
type logOutput struct {
	to      io.Writer
	logging sync.Mutex // the logger holds it for each line

	mu      sync.Mutex
	backlog [][]byte
	size    int           // of the backlog, in bytes
	dropped int           // lines that are missing before the backlog
	began   time.Time     // of the present write
	written chan struct{} // closed after the present write; nil while drain is not running
}

// Write implements io.Writer. It never fails.
func (l *logOutput) Write(line []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for len(l.backlog) > 0 && l.size+len(line) > maxBacklog {
		patience := readerHangs - time.Since(l.began)
		if patience > 0 {
			l.awaitWrite(patience)
			continue
		}
		l.dropped += bytes.Count(l.takeOldest(), []byte("\n"))
	}
	l.backlog, l.size = append(l.backlog, bytes.Clone(line)), l.size+len(line)
	if l.written == nil {
		l.began, l.written = time.Now(), make(chan struct{})
		go l.drain()
		l.awaitWrite(lineWait)
	}
	return len(line), nil
}

// drain writes the backlog, and ends when it is empty.
func (l *logOutput) drain() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for len(l.backlog) > 0 {
		line, dropped := l.takeOldest(), l.dropped
		l.dropped = 0
		l.mu.Unlock()
		if dropped > 0 {
			hclog.New(&hclog.LoggerOptions{Name: "lockerd", Output: l.to}).Warn("lines are missing here, because the reader of this log hung", "lines", dropped)
		}
		_, _ = l.to.Write(line) // there is no other place for the error
		l.mu.Lock()
		close(l.written)
		l.began, l.written = time.Now(), make(chan struct{})
	}
	l.written = nil
}

// takeOldest needs l.mu.
func (l *logOutput) takeOldest() []byte {
	line := l.backlog[0]
	l.backlog[0] = nil
	l.backlog, l.size = l.backlog[1:], l.size-len(line)
	return line
}

// awaitWrite reports whether the present write ends in time. It needs l.mu, and releases it while it waits.
func (l *logOutput) awaitWrite(limit time.Duration) bool {
	written := l.written
	l.mu.Unlock()
	defer l.mu.Lock()
	select {
	case <-written:
		return true
	case <-time.After(limit):
		return false
	}
}

// finish waits until the backlog is written, or the reader has taken nothing for exitWait.
func (l *logOutput) finish() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for reads := true; reads && l.written != nil; {
		reads = l.awaitWrite(exitWait)
	}
}

// crash implements cluster.Config.Crash. It keeps the logger's lock, so its line is the last one.
func (l *logOutput) crash(err error, stack []byte) {
	l.logging.Lock()
	fmt.Fprintf(l, "%slockerd: %s\n", stack, oneLine(err))
	l.finish()
	os.Exit(exitInternal)
}
