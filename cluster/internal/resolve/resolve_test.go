package resolve

import (
	"context"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

type connTo struct {
	net.Conn
	addr string
}

func connect(ctx context.Context, addr string) (net.Conn, error) {
	switch addr {
	case "silent:1":
		<-ctx.Done()
		return nil, ctx.Err()
	case "closed:1":
		return nil, syscall.ECONNREFUSED
	}
	return connTo{addr: addr}, nil
}

func TestDialsOutlastTroubleOfNameServers(t *testing.T) {
	type step struct {
		name   string
		takes  time.Duration
		answer string
		err    error
		want   string
	}
	steps := []step{
		{"first slow look-up", 15 * time.Second, "a", nil, "the look-up of lock1 has no answer"},
		{"next slow look-up", 15 * time.Second, "a", nil, "a:1"},
		{"no name server", 0, "", &net.DNSError{IsTemporary: true}, "a:1"},
		{"host has moved", 0, "b", nil, "b:1"},
		{"dead addresses first", 0, "silent closed c d", nil, "c:1"},
		{"process has ended", 0, "closed", nil, "connection refused"},
		{"name is deleted", 0, "", &net.DNSError{Err: "no such host", IsNotFound: true}, "no such host"},
	}
	synctest.Test(t, func(t *testing.T) {
		var now atomic.Pointer[step]
		d := Dialer{Context: t.Context(), Connect: connect, Lookup: func(ctx context.Context, _ string) ([]string, error) {
			s := now.Load()
			select {
			case <-time.After(s.takes):
				return strings.Fields(s.answer), s.err
			case <-ctx.Done():
				return nil, ctx.Err()
			}
		}}
		for _, s := range steps {
			now.Store(&s)
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
			got := fmt.Sprint(d.Dial(ctx, "lock1:1"))
			cancel()
			if !strings.Contains(got, s.want) {
				t.Errorf("%s: got %s, want %s", s.name, got, s.want)
			}
			time.Sleep(time.Minute)
		}
	})
}
