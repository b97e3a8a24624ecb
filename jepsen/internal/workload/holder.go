package workload

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/jepsen/internal/gen"
	"github.com/lockerd/lockerd/jepsen/internal/history"
)

// HolderCommand is the subcommand that runs Holder.
const HolderCommand = "holder"

const (
	holderLease = 2 * time.Second
	// holderPause is how long a holder is stopped. That is long enough for its lease to end, and
	// for another client to get the lock.
	holderPause = 4 * time.Second
	// longPause is used instead of holderPause for one stop in ten. The check "nothing outlasts its
	// end" allows a hold to last five seconds beyond its lease. So that check can catch a hold that ends
	// too late only if the holder stays stopped for longer than the lease plus five seconds.
	longPause = 9 * time.Second
	// holderWork is the time between a holder's read and its write.
	holderWork = 30 * time.Millisecond
)

// Holder is a process that uses a lock in the common way: it takes the lock, reads the
// protected data, works, and writes the result. It does not notice if it is stopped in between.
//
// Holder does not access the data itself. It announces each step on its output, and the parent
// process performs and records the step. The lines are:
//
//	held FENCE
//	read
//	write FENCE
//	done
//	released | lost
//
// After "done", Holder waits for a line from its input before it releases the lock. This lets
// the parent record the start of the release first.
func Holder(args []string, in io.Reader, out io.Writer) error {
	if len(args) < 3 {
		return fmt.Errorf("want the arguments USER LOCK SERVER..., got %q", args)
	}
	l, err := client.New(client.Options{
		User: args[0], Locks: args[1:2], Hosts: args[2:], HoldLimit: client.NoLimit, Lease: holderLease,
		KeepOnClose:  true, // this turns autounlock off, so only the lease ends the hold
		ConnectTries: 1 << 20, ConnectDelay: retryDelay, ConnectTimeout: connectTimeout,
	})
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), opTime)
	defer cancel()
	if err := l.Lock(ctx); err != nil {
		return err
	}
	fence := l.Fence()
	fmt.Fprintf(out, "held %d\n", fence)
	if l.Locked() {
		fmt.Fprintln(out, "read")
		time.Sleep(holderWork) // the process may be stopped here
		fmt.Fprintf(out, "write %d\n", fence)
	}
	fmt.Fprintln(out, "done")
	if !bufio.NewScanner(in).Scan() {
		return nil // the parent has ended
	}
	end, cancelEnd := context.WithTimeout(context.Background(), opTime)
	defer cancelEnd()
	if l.Unlock(end) == nil {
		fmt.Fprintln(out, "released")
	} else {
		fmt.Fprintln(out, "lost")
	}
	return nil
}

// holder is the parent's view of a Holder process.
type holder struct {
	cmd  *exec.Cmd
	out  *bufio.Scanner
	pipe *os.File
	in   io.WriteCloser
}

func (c *Client) startHolder(lock string) (*holder, error) {
	o := c.options([]string{lock})
	r, w, err := os.Pipe()
	if err != nil {
		return nil, fmt.Errorf("start a holder: %w", err)
	}
	cmd := exec.Command("/proc/self/exe", append([]string{HolderCommand, c.user, lock}, o.Hosts...)...)
	cmd.Env = append(os.Environ(), "IPCLOCKER_KEY_FILE="+o.KeyFile)
	cmd.Stdout = w
	stdin, err := cmd.StdinPipe()
	if err == nil {
		err = cmd.Start()
	}
	_ = w.Close()
	if err != nil {
		_ = r.Close()
		return nil, fmt.Errorf("start a holder: %w", err)
	}
	return &holder{cmd: cmd, out: bufio.NewScanner(r), pipe: r, in: stdin}, nil
}

// next reads the holder's next step. ok is false if the holder has ended.
func (h *holder) next() (word string, fence uint64, ok bool) {
	if !h.out.Scan() {
		return "", 0, false
	}
	word, rest, _ := strings.Cut(h.out.Text(), " ")
	_, _ = fmt.Sscan(rest, &fence) // if there is no fence, it stays 0
	return word, fence, true
}

func (h *holder) close() {
	_ = h.cmd.Process.Kill()
	_ = h.cmd.Wait() // it was killed, or had ended
	_ = h.pipe.Close()
}

// addByHolder adds an element to the set through a holder process. In some cases it stops the
// holder between its read and its write.
func (c *Client) addByHolder(ctx context.Context, a gen.Action) error {
	c.newIdentity() // the previous holder's hold may last until its lease ends
	lock := Lock(a.Locks[0])
	h, err := c.startHolder(lock)
	if err != nil {
		return err
	}
	defer h.close()
	acquire := history.Op{
		Process: c.process, Type: history.Invoke, F: history.Acquire, Locks: []string{lock}, Owner: c.user, Lease: holderLease,
	}
	c.env.Rec.Add(acquire)
	word, fence, ok := h.next()
	if !ok || word != "held" {
		acquire.Type, acquire.Error = history.Info, "the holder ended"
		c.env.Rec.Add(acquire)
		c.abandon()
		return nil
	}
	acquire.Type, acquire.Fence = history.OK, fence
	c.env.Rec.Add(acquire)
	release := history.Op{
		Process: c.process, Type: history.Invoke, F: history.Release, Locks: []string{lock}, Owner: c.user, Fence: acquire.Fence, Lease: holderLease,
	}
	var set []int
	for {
		word, fence, ok := h.next()
		if !ok {
			c.abandon()
			return nil
		}
		switch word {
		case "read":
			set = c.env.Register.Read(acquire.Fence)
			if a.Roll < 0.3 {
				duration := holderPause
				if a.Roll < 0.03 {
					duration = longPause
				}
				c.stopHolder(ctx, h, lock, duration)
			}
		case "write":
			c.write(set, fence)
		case "done":
			c.env.Rec.Add(release)
			_, _ = fmt.Fprintln(h.in, "release") // if the holder has ended, the next read shows it
		case "released", "lost":
			release.Type = history.OK
			if word == "lost" {
				release.Type, release.Error = history.Fail, word
			}
			c.env.Rec.Add(release)
			return nil
		}
	}
}

// stopHolder stops a holder for a time that is longer than its lease.
func (c *Client) stopHolder(ctx context.Context, h *holder, lock string, duration time.Duration) {
	c.env.Rec.Add(history.Op{Process: c.process, Type: history.Info, F: history.Stopped, Locks: []string{lock}, Owner: c.user})
	_ = h.cmd.Process.Signal(syscall.SIGSTOP)
	_ = ctxtime.Sleep(ctx, duration)
	_ = h.cmd.Process.Signal(syscall.SIGCONT)
	c.env.Rec.Add(history.Op{Process: c.process, Type: history.Info, F: history.Continued, Locks: []string{lock}, Owner: c.user})
}
