package locker

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"reflect"
	"runtime"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/fakeserver"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

// testTimeout is how long a test waits for one event before it fails.
const testTimeout = time.Minute

// TestMain fails if a Locker leaves goroutines behind.
func TestMain(m *testing.M) {
	code := testenv.Isolated(m).Run()
	if code == 0 {
		deadline := time.Now().Add(testTimeout)
		for {
			stacks := make([]byte, 1<<20)
			stacks = stacks[:runtime.Stack(stacks, true)]
			if !runsMethodOf[conn](stacks) && !runsMethodOf[hold](stacks) {
				break
			}
			if time.Now().After(deadline) {
				fmt.Printf("goroutines are left:\n%s\n", stacks)
				code = 1
				break
			}
			time.Sleep(time.Millisecond)
		}
	}
	os.Exit(code)
}

// runsMethodOf asks the compiler for the type's name, so the check outlasts a move or a rename.
func runsMethodOf[T any](stacks []byte) bool {
	t := reflect.TypeFor[T]()
	return bytes.Contains(stacks, fmt.Appendf(nil, "%s.(*%s)", t.PkgPath(), t.Name()))
}

// inBubble runs a test in virtual time.
func inBubble(t *testing.T, test func(*testing.T)) {
	t.Helper()
	FQDN() // may use the network, which a bubble must not
	testenv.Bubble(t, test)
}

// newLocker returns a Locker for the given fakes. By default the Locker tries all servers at
// most twice, with a pause of 10 to 20 ms.
func newLocker(t testing.TB, o Options, fakes ...*fakeserver.Server) *Locker {
	t.Helper()
	for _, f := range fakes {
		o.Hosts = append(o.Hosts, f.Addr())
	}
	if o.ConnectTries == 0 {
		o.ConnectTries = 2
	}
	if o.ConnectDelay == 0 {
		o.ConnectDelay = 10 * time.Millisecond
	}
	l, err := New(o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := l.Close(); err != nil && !errors.Is(err, ErrLost) && !errors.Is(err, ErrNoServer) && !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Close: %v", err)
		}
	})
	return l
}
