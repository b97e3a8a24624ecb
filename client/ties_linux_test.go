package client_test

import (
	"bufio"
	"encoding/hex"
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
	"github.com/lockerd/lockerd/internal/conn/tie"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

// tiedProgram obeys one order for each line of its input, and answers with a line.
func tiedProgram(t *testing.T, server string) {
	c, err := client.NewClient(client.Config{Hosts: []string{server}})
	wantError(t, "NewClient", err, nil)
	var h *client.Hold
	var child *exec.Cmd
	for orders := bufio.NewScanner(os.Stdin); orders.Scan(); os.Stdout.WriteString("done\n") {
		switch orders.Text() {
		case "lock":
			h, err = c.Lock(t.Context(), "a")
		case "unlock":
			err = h.Unlock()
		case "close":
			err = c.Close()
		case "start": // the child ends with descriptor 3 of this process
			child = exec.Command("sh", "-c", "exec cat 3<&- 4<&- 5<&- 6<&- 7<&- 8<&- 9<&-")
			child.Stdin = os.NewFile(3, "leash")
			err = child.Start()
		case "wait":
			err = child.Wait()
		case "exec":
			err = syscall.Exec("/bin/sh", []string{"sh", "-c", "echo done; read x"}, nil)
		}
		wantError(t, orders.Text(), err, nil)
	}
}

// A tieServer plays the server for one tiedProgram.
type tieServer struct {
	*testing.T
	program *exec.Cmd
	orders  io.Writer
	answers *bufio.Scanner
	leash   *os.File
	ties    chan takenTie
	ids     chan string   // of the LOCKs
	holders chan net.Conn // the connections of the LOCKs
}

type takenTie struct {
	net.Conn
	key string
}

func startTiedProgram(t *testing.T) *tieServer {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	wantError(t, "Listen", err, nil)
	childsEnd, leash, err := os.Pipe()
	wantError(t, "Pipe", err, nil)
	defer childsEnd.Close()
	program := exec.Command(os.Args[0], "-test.run=^TestTies$")
	program.Env = append(os.Environ(), "TEST_TIED_SERVER="+ln.Addr().String(), "TMPDIR="+t.TempDir())
	program.ExtraFiles = []*os.File{childsEnd}
	orders, _ := program.StdinPipe()
	answers, _ := program.StdoutPipe()
	wantError(t, "Start", program.Start(), nil)
	s := &tieServer{t, program, orders, bufio.NewScanner(answers), leash, make(chan takenTie, 9), make(chan string, 9), make(chan net.Conn, 9)}
	t.Cleanup(func() { s.kill(); leash.Close(); ln.Close() })
	go func() {
		for conn, err := ln.Accept(); err == nil; conn, err = ln.Accept() {
			go s.serve(conn)
		}
	}()
	return s
}

func (s *tieServer) serve(conn net.Conn) {
	settings := make(map[string]string)
	io.WriteString(conn, "proto 2 test\n")
	for in := bufio.NewScanner(conn); in.Scan(); {
		word, rest, _ := strings.Cut(in.Text(), " ")
		settings[word] = rest
		digits, _, _ := strings.Cut(settings["tie"], " ")
		switch secret, isTie := tie.ParseSecret(digits); {
		case word == "VERSION" && isTie:
			io.WriteString(conn, "tied yes\n")
			key := secret.Key()
			s.ties <- takenTie{conn, hex.EncodeToString(key[:])}
			return
		case word == "VERSION":
			io.WriteString(conn, "version 1\n\n")
		case word == "LOCK":
			s.ids <- settings["request"]
			s.holders <- conn
			fallthrough
		case word == "RENEW":
			io.WriteString(conn, "owner "+settings["user"]+"\nlocked 1\nlockname a\nfence 7\n\n\n")
		case word == "UNLOCK":
			io.WriteString(conn, "owner \nlocked 0\n\n\n")
		case word == "PING":
			io.WriteString(conn, "pong\n")
		}
	}
	conn.Close()
}

func (s *tieServer) order(orders ...string) {
	for _, order := range orders {
		io.WriteString(s.orders, order+"\n")
		if !s.answers.Scan() || s.answers.Text() != "done" {
			s.Fatalf("%s: %s", order, s.answers.Text())
		}
	}
}

func (s *tieServer) kill() {
	s.program.Process.Kill()
	s.program.Wait()
}

func (s *tieServer) nextTie() takenTie {
	select {
	case next := <-s.ties:
		s.Cleanup(func() { next.Close() })
		return next
	case <-time.After(time.Minute):
		s.Fatal("the program opens no tie")
		return takenTie{}
	}
}

// lock returns the new tie that covers a new hold.
func (s *tieServer) lock() takenTie {
	s.order("lock")
	next := s.nextTie()
	if id := <-s.ids; !strings.HasPrefix(id, next.key) {
		s.Fatalf("the request %s does not name the tie %s", id, next.key)
	}
	s.want(next, "whole\n", nil)
	return next
}

// want reads from a tie. os.ErrDeadlineExceeded stands for silence.
func (s *tieServer) want(conn net.Conn, text string, end error) {
	s.Helper()
	patience := time.Minute
	if errors.Is(end, os.ErrDeadlineExceeded) {
		patience = 400 * time.Millisecond
	}
	conn.SetDeadline(time.Now().Add(patience))
	got := make([]byte, 99)
	n, err := conn.Read(got)
	if string(got[:n]) != text || !errors.Is(err, end) {
		s.Fatalf("the tie has got %q and %v, want %q and %v", got[:n], err, text, end)
	}
}

// A server takes the orderly close of a whole tie for the end of the program and its children.
func TestTies(t *testing.T) {
	if server := os.Getenv("TEST_TIED_SERVER"); server != "" {
		tiedProgram(t, server)
		return
	}
	t.Parallel()
	silence := os.ErrDeadlineExceeded
	for name, play := range map[string]func(s *tieServer, first takenTie){
		"an exec is not the end": func(s *tieServer, first takenTie) {
			s.order("exec")
			s.want(first, "", silence)
			s.kill()
			s.want(first, "", io.EOF)
		},
		"a program that lives resets its tie": func(s *tieServer, first takenTie) {
			s.order("unlock", "close")
			s.want(first, "", syscall.ECONNRESET)
		},
		"the tie ends with the last child": func(s *tieServer, first takenTie) {
			s.order("start")
			s.kill()
			s.want(first, "", silence)
			s.leash.Close()
			s.want(first, "", io.EOF)
		},
		"a new tie is whole when the older children have ended": func(s *tieServer, first takenTie) {
			s.order("start")
			first.Close()
			second := s.nextTie()
			s.want(second, "", silence)
			s.leash.Close()
			s.order("wait")
			s.want(second, "whole\n", nil)
			s.kill()
			s.want(second, "", io.EOF)
		},
		"a holder that reconnects renews its tie": func(s *tieServer, first takenTie) {
			testenv.Need(s.T, testenv.Disconnect)
			(<-s.holders).Close()
			second := s.nextTie()
			s.want(second, "whole\n", nil)
			s.want(first, "", syscall.ECONNRESET)
			s.kill()
			s.want(second, "", io.EOF)
		},
		"a renewal leaves a child its tie": func(s *tieServer, first takenTie) {
			testenv.Need(s.T, testenv.Disconnect)
			s.order("start")
			(<-s.holders).Close()
			second := s.nextTie()
			s.want(first, "", silence)
			s.leash.Close()
			s.order("wait")
			s.want(second, "whole\n", nil)
			s.want(first, "", syscall.ECONNRESET)
		},
		"the child of an earlier hold keeps no later one": func(s *tieServer, first takenTie) {
			testenv.Need(s.T, testenv.Disconnect)
			s.order("start", "unlock")
			second := s.lock()
			s.want(first, "", syscall.ECONNRESET)
			s.kill()
			s.want(second, "", io.EOF)
		},
		"a child between two holds keeps neither": func(s *tieServer, first takenTie) {
			s.order("unlock", "start", "lock")
			s.kill()
			s.want(first, "", io.EOF)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := startTiedProgram(t)
			play(s, s.lock())
		})
	}
}
