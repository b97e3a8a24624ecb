package main

import (
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/lockerd/lockerd/client/admin"
	"github.com/lockerd/lockerd/internal/test/testwait"
)

// logReader takes each line after a delay, once resume is closed.
type logReader struct {
	resume chan struct{}
	delay  time.Duration
	lines  []string
}

func (r *logReader) Write(b []byte) (int, error) {
	<-r.resume
	time.Sleep(r.delay)
	r.lines = append(r.lines, string(b))
	return len(b), nil
}

// manyLines is three times as many lines as the backlog can take.
const manyLines = 3 * maxBacklog / 1024

func numberedLine(i int) string { return fmt.Sprintf("%-1023d\n", i) }

func logLines(l *logOutput, count int) {
	for i := range count {
		io.WriteString(l, numberedLine(i))
	}
}

func TestSlowLogReaderLosesNoLine(t *testing.T) {
	for _, c := range []struct {
		delay time.Duration
		lines int
	}{{0, manyLines}, {readerHangs - time.Millisecond, manyLines}, {exitWait - time.Millisecond, maxBacklog / 1024}} {
		synctest.Test(t, func(t *testing.T) {
			r := &logReader{resume: make(chan struct{}), delay: c.delay}
			close(r.resume)
			l := &logOutput{to: r}
			logLines(l, c.lines)
			l.finish()
			for i := range c.lines {
				if i >= len(r.lines) || r.lines[i] != numberedLine(i) {
					t.Fatalf("with %v for each line, line %d of %d is missing or out of order", c.delay, i, c.lines)
				}
			}
		})
	}
}

func TestLineIsWrittenAtOnceWhileTheReaderKeepsUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := &logReader{resume: make(chan struct{}), delay: time.Millisecond}
		close(r.resume)
		logLines(&logOutput{to: r}, 3)
		if len(r.lines) != 3 {
			t.Errorf("a panic would now leave %d of 3 lines", len(r.lines))
		}
	})
}

func TestHungLogReaderGetsTheCountAndTheLastLines(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := &logReader{resume: make(chan struct{})}
		l, began := &logOutput{to: r}, time.Now()
		logLines(l, manyLines)
		if waited := time.Since(began); waited > readerHangs {
			t.Errorf("the lines have waited for %v", waited)
		}
		l.finish() // it must return although the reader hangs
		time.AfterFunc(exitWait/2, func() { close(r.resume) })
		l.finish()
		dropped, _ := strconv.Atoi(field(r.lines[1], "lines"))
		if dropped == 0 || dropped+len(r.lines)-1 != manyLines || !strings.Contains(r.lines[1], "[WARN]") {
			t.Fatalf("got %d of %d lines, and the warning %q", len(r.lines)-1, manyLines, r.lines[1])
		}
		for i, line := range r.lines[2:] {
			if line != numberedLine(1+dropped+i) {
				t.Fatalf("after the gap: got line %s, want %d", strings.TrimSpace(line), 1+dropped+i)
			}
		}
	})
}

// The pipe is full before lockerd starts, so the server wins its election without a written line.
func TestServerLeadsWhileItsLogIsNotRead(t *testing.T) {
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	fd := int(w.Fd())
	syscall.SetNonblock(fd, true)
	for _, size := range []int{4096, 1} {
		for err = nil; err == nil; {
			_, err = syscall.Write(fd, make([]byte, size))
		}
	}
	syscall.SetNonblock(fd, false)
	socket := t.TempDir() + "/a"
	cmd := command(t, "--admin", socket)
	cmd.Stderr = w
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	defer cmd.Wait()
	defer cmd.Process.Kill()
	w.Close()
	web, err := admin.New(admin.Options{Socket: socket})
	if err != nil {
		t.Fatal(err)
	}
	testwait.Within(t, 30*time.Second, "the server is ready", func() error { return web.Ready(t.Context()) })
	cmd.Process.Signal(syscall.SIGTERM)
	log, _ := io.ReadAll(r)
	if !strings.Contains(string(log), "serving") || !strings.Contains(string(log), "lockerd: stopped") {
		t.Errorf("the log lacks its start or its end:\n%s", strings.Trim(string(log), "\x00"))
	}
}
