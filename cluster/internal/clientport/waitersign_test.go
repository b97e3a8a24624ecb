package clientport

import (
	"bufio"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/hosts"
	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/fsm/schema"
)

func TestFormerWaiterIsHeardBeforeItsFirstPing(t *testing.T) {
	t.Parallel()
	var holders Holders
	_, addr := startTestServer(t, nodetest.New(t), "tcp", func(cfg *Config) { cfg.Holders = &holders })
	connect := func() func(request, want string) {
		conn, err := net.Dial("tcp", addr.String())
		nodetest.Must(t, err)
		t.Cleanup(func() { conn.Close() })
		conn.SetDeadline(time.Now().Add(time.Minute))
		replies := bufio.NewScanner(conn)
		return func(request, want string) {
			t.Helper()
			fmt.Fprint(conn, request)
			for replies.Scan() {
				if strings.HasPrefix(replies.Text(), want) {
					return
				}
			}
			t.Fatalf("%q: no reply %q", request, want)
		}
	}
	isHeard := func() bool {
		signs := holders.Signs([]hosts.Sought{{Fences: []schema.Fence{2}}})
		return slices.ContainsFunc(signs, func(s hosts.Sign) bool { return s.Voice == hosts.VoiceWaiter })
	}
	ann, bob := connect(), connect()
	ann("proto 2\nuser ann\nlocks a\nLOCK\n", "locked 1")
	bob("proto 2\nuser bob\nlocks a\nblock 1\nprobe 1\nLOCK\n", "print_waiting")
	time.Sleep(50 * time.Millisecond) // the kernel counts in ticks
	ann("UNLOCK\n", "locked 0")
	bob("", "probe")
	bob("HERE\n", "locked 1")
	for deadline := time.Now().Add(10 * time.Second); !isHeard(); time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("the last sign of the waiter is lost")
		}
	}
}
