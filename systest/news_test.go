package systest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/systest/farm"
)

// countConnections returns the address of a proxy to addr. Its connections end with their clients.
func countConnections(t *testing.T, addr string, count *atomic.Int64) string {
	ln := must1(net.Listen("tcp", "127.0.0.1:0"))(t)
	t.Cleanup(func() { ln.Close() })
	pipe := func(to, from net.Conn) {
		_, _ = io.Copy(to, from)
		to.Close()
	}
	go func() {
		for {
			in, err := ln.Accept()
			if err != nil {
				return
			}
			count.Add(1)
			out, err := net.Dial("tcp", addr)
			if err != nil {
				in.Close()
				continue
			}
			go pipe(in, out)
			go pipe(out, in)
		}
	}()
	return ln.Addr().String()
}

func TestWaitersOpenNoConnections(t *testing.T) {
	t.Parallel()
	s := hostScene{t, start(t, farm.Options{Agents: 1}), t.TempDir()}
	awaitLatestFormat(t, s.Farm)
	agent := s.Nodes[1].Client()
	holder := must1(locker.New(locker.Options{Hosts: []string{agent}, Locks: []string{"x"}}))(t)
	must(t, holder.Lock(t.Context()))
	defer holder.Close()

	var count atomic.Int64
	hosts := countConnections(t, agent, &count) + "," + countConnections(t, s.Nodes[0].Client(), &count)
	for _, how := range []string{"true", fmt.Sprint("--for=", s.Nodes[0].PID())} {
		c := exec.CommandContext(t.Context(), filepath.Join(filepath.Dir(lockctl), "lockersh"), "--lock", "x", how)
		c.Env, c.Stderr = append(farm.Environ(), "IPCLOCKER_HOST="+hosts), os.Stderr
		must(t, c.Start())
		t.Cleanup(func() { _ = c.Wait() })
	}
	testwait.Within(t, time.Minute, "two waiters without new connections", func() error { // on a busy machine, news can be late
		why, err := holder.Why(t.Context(), "x")
		if err != nil || why.Queue != 2 {
			return errors.Join(err, fmt.Errorf("%d waiters", why.Queue))
		}
		before := count.Load()
		time.Sleep(4 * time.Second)
		if n := count.Load() - before; n > 0 {
			return fmt.Errorf("%d new connections in 4 s", n)
		}
		return nil
	})

	// A waiter with an id of its choice also learns of the holds of its own process.
	second := must1(locker.New(locker.Options{Hosts: []string{agent}, Locks: []string{"x"}, Request: [16]byte{1}}))(t)
	defer second.Close()
	go func() { _ = second.Lock(context.Background()) }() // Close ends it
	testwait.Within(t, time.Minute, "news of the own hold", func() error {
		holds, _ := second.Obstacles()
		if len(holds) != 1 || holds[0].Fence != holder.Fence() {
			return fmt.Errorf("got %+v", holds)
		}
		return nil
	})
}
