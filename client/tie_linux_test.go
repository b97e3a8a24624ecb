package client_test

import (
	"bufio"
	"errors"
	"io"
	"net"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/client"
)

// grantNext grants the LOCK or RENEW of the next connection.
func grantNext(t *testing.T, ln net.Listener) (conn net.Conn, request string) {
	conn, err := ln.Accept()
	wantError(t, "Accept", err, nil)
	t.Cleanup(func() { conn.Close() })
	conn.SetDeadline(time.Now().Add(time.Minute))
	io.WriteString(conn, "proto 2 test\n")
	for in := bufio.NewScanner(conn); in.Scan(); {
		request += in.Text() + "\n"
		switch in.Text() {
		case "VERSION":
			io.WriteString(conn, "version 1\n\n")
		case "LOCK", "RENEW":
			_, user, _ := strings.Cut(request, "\nuser ")
			io.WriteString(conn, "owner "+strings.Fields(user)[0]+"\nlocked 1\nlockname a\nfence 7\n\n\n")
			return conn, request
		}
	}
	t.Fatalf("no verb in %q", request)
	return nil, ""
}

// holdAndExec takes a lock, starts a child, and replaces itself when it gets a line.
func holdAndExec(t *testing.T, server string) {
	c, err := client.NewClient(client.Config{Hosts: []string{server}})
	wantError(t, "NewClient", err, nil)
	_, err = c.Lock(t.Context(), "a")
	wantError(t, "Lock", err, nil)
	child := exec.Command("sleep", "100")
	wantError(t, "Start", child.Start(), nil)
	os.Stdout.WriteString("held\n")
	os.Stdin.Read(make([]byte, 1))
	child.Process.Kill()
	child.Wait()
	t.Fatal(syscall.Exec("/bin/sh", []string{"sh", "-c", "echo replaced; read x"}, nil))
}

func TestAnExecDoesNotCloseTheConnectionOfAHold(t *testing.T) {
	if server := os.Getenv("TEST_TIED_SERVER"); server != "" {
		holdAndExec(t, server)
	}
	for _, moves := range []bool{false, true} {
		ln, err := net.Listen("tcp", "127.0.0.1:0")
		wantError(t, "Listen", err, nil)
		defer ln.Close()
		holder := exec.Command(os.Args[0], "-test.run="+t.Name())
		holder.Env = append(os.Environ(), "TEST_TIED_SERVER="+ln.Addr().String(), "TMPDIR="+t.TempDir())
		in, _ := holder.StdinPipe()
		out, _ := holder.StdoutPipe()
		wantError(t, "Start", holder.Start(), nil)
		defer in.Close()
		lines := bufio.NewScanner(out)
		conn, request := grantNext(t, ln)
		if !strings.Contains(request, "\nprobe") {
			t.Errorf("a dead waiter could get a grant through a child's copy of the socket: %q", request)
		}
		lines.Scan()
		if moves {
			old := conn
			io.WriteString(old, "moved\n")
			conn, _ = grantNext(t, ln)
			_, err = io.Copy(io.Discard, old)
			wantError(t, "the connection that only the child has", err, syscall.ECONNRESET)
		}
		io.WriteString(in, "\n")
		lines.Scan()
		conn.SetDeadline(time.Now().Add(100 * time.Millisecond))
		_, err = io.Copy(io.Discard, conn)
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("the connection has ended after %q: %v", lines.Text(), err)
		}
		in.Close()
		holder.Wait()
		conn.SetDeadline(time.Now().Add(time.Minute))
		_, err = io.Copy(io.Discard, conn)
		wantError(t, "the end of the program", err, nil)
	}
}
