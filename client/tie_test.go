package client_test

import (
	"context"
	"io"
	"net"
	"syscall"
	"testing"

	"github.com/lockerd/lockerd/client"
)

// A server would take an orderly close for the end of this program.
func TestAClientThatLivesResetsItsConnections(t *testing.T) {
	t.Parallel()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	wantError(t, "Listen", err, nil)
	defer ln.Close()
	c, err := client.NewClient(client.Config{Hosts: []string{ln.Addr().String()}})
	wantError(t, "NewClient", err, nil)
	defer c.Close()
	ctx, giveUp := context.WithCancel(t.Context())
	defer giveUp()
	go c.Do(ctx, "a", nothing) // Close waits for it
	conn, err := ln.Accept()
	wantError(t, "Accept", err, nil)
	defer conn.Close()
	_, err = conn.Read(make([]byte, 1))
	wantError(t, "Read", err, nil)
	giveUp()
	_, err = io.Copy(io.Discard, conn)
	wantError(t, "the end of the connection", err, syscall.ECONNRESET)
}
