package stdio

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"os/exec"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/exitcode"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/shtest"
	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/transport"
)

func TestStdioStopsRetryingWithinAnHourOfItsCallersEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		end := time.Now().Add(5*time.Hour + time.Second)
		settleFor(func() bool { return time.Now().Before(end) }, func(ctx context.Context) error {
			<-ctx.Done()
			return ctx.Err()
		})
		if stayed := time.Since(end); stayed < time.Hour/2 || stayed > time.Hour {
			t.Errorf("lockersh has stayed for %v after its caller", stayed)
		}
	})
}

func TestStdioClosesItsCallersPipesWhileItRetries(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	var serves, released atomic.Bool
	server := shtest.FakeServer(t, func(q transport.Request) []byte {
		switch {
		case q.Verb == transport.VerbAnchor:
			return transport.AppendAnchored(nil, q.Fence)
		case q.Verb != transport.VerbUnlock:
			return shtest.Granted(q)
		case serves.Load():
			released.Store(true)
			return transport.Status{}.Append(nil, 2)
		}
		return nil
	})
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	ctx, cancel := context.WithTimeout(t.Context(), shtest.TestTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, "lockersh", "--path", server, "--lock", "x", "--stdio")
	cmd.Stdout, cmd.Stderr, cmd.ExtraFiles = w, w, []*os.File{w}
	input, err := cmd.StdinPipe()
	err = errors.Join(err, cmd.Start(), w.Close())
	if err != nil {
		t.Fatal(err)
	}
	events := bufio.NewReader(r)
	first, _ := events.ReadString('\n')
	_ = input.Close()
	rest, _ := io.ReadAll(events)
	serves.Store(true)
	err = cmd.Wait()
	if !bytes.Contains(rest, []byte("unconfirmed")) || !released.Load() || cmd.ProcessState.ExitCode() != exitcode.Unavailable {
		t.Errorf("got %s%s and %v; want the end of the output, and then a release", first, rest, err)
	}
}
