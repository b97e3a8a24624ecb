package lineup

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/transport"
)

func TestMain(m *testing.M) { testenv.Isolated(m) }

// send reports whether the call may ask the server within a second.
func send(t *testing.T, c *Call, server string, isNode bool) (transport.Order, bool) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	order, err := c.Await(ctx, server, isNode)
	if err != nil && !errors.Is(err, context.DeadlineExceeded) {
		t.Fatal(err)
	}
	return order, err == nil
}

func TestWhichCallsWaitForAnAnswer(t *testing.T) {
	for name, c := range map[string]struct {
		first, second Kind
		server        string
		isNode, want  bool
	}{
		"same server":           {Plain, Plain, "a", true, true},
		"other server":          {Plain, Plain, "b", true, false},
		"IPC::Locker":           {Plain, Plain, "a", false, false},
		"newest":                {Plain, Dated, "a", true, false},
		"readers":               {Reader, Reader, "b", false, true},
		"reader after a writer": {Plain, Reader, "b", true, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			var lines Lines
			first, second := lines.Join("x", c.first), lines.Join("x", c.second)
			send(t, first, "a", true)
			_, sent := send(t, second, c.server, c.isNode)
			first.Placed()
			_, sentLater := send(t, second, c.server, c.isNode)
			if sent != c.want || !sentLater {
				t.Errorf("%s: sent before the answer: %v; after it: %v", name, sent, sentLater)
			}
		})
	}
}

func TestCallsFormOneChainAlsoAfterAReconnect(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var lines Lines
		calls := make([]*Call, 3*window)
		for i := range calls {
			calls[i] = lines.Join("x", Plain)
		}
		for round := range 2 {
			orders := make([]transport.Order, len(calls))
			for i := range calls {
				last := len(calls) - 1 - i
				go func() {
					calls[last].Lost()
					orders[last], _ = send(t, calls[last], "a", true)
				}()
			}
			time.Sleep(2 * quietTime)
			synctest.Wait()
			for i, c := range calls {
				if i > 0 && (orders[i].Earlier == 0 || orders[i].Earlier != orders[i-1].Own) {
					t.Fatalf("round %d: call %d has %+v after %+v", round, i, orders[i], orders[i-1])
				}
				c.Placed()
			}
		}
		for _, c := range calls {
			<-c.Room()
			c.Leave()
		}
		if len(lines.byKey) != 0 {
			t.Error("an empty line stays")
		}
	})
}
