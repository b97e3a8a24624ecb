package clientport

import (
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/access"
	"github.com/lockerd/lockerd/cluster/internal/pidwatch"
	"github.com/lockerd/lockerd/transport"
)

type namedNode struct{ Node }

func (namedNode) Name() string { return "n1" }

func TestWatchesOfAConnectionAreBounded(t *testing.T) {
	for requests, want := range map[string]string{
		strings.Repeat("WATCH w1 7\n", transport.MaxWatches) + "PING\nWATCH w1 7\n": "pong\nowner \nlocked 0\nerror too_many",
		"WATCH w1 7\nWATCH w1 x\n": "error bad_request a pid",
		"WATCH w1 7\nLOCK\n":       "error bad_request only",
	} {
		dispatcher := pidwatch.NewDispatcher(nil)
		cfg := Config{Watches: dispatcher, Idle: time.Minute, WriteTimeout: time.Minute, Access: access.Open(access.Cluster{}, nil)}
		near, far := net.Pipe()
		go newSession(t.Context(), far, namedNode{}, &cfg).serve()
		go io.WriteString(near, "proto 2\n")
		_, _ = near.Read(make([]byte, 100))
		go io.WriteString(near, requests)
		got, err := io.ReadAll(near)
		if err != nil || !strings.Contains(string(got), want) || !dispatcher.Idle() {
			t.Errorf("got %q, %v; want %q, and no watch left", got, err, want)
		}
	}
}
