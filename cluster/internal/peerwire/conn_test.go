package peerwire

import (
	"bufio"
	"errors"
	"io"
	"net"
	"os"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/cluster/internal/sockstate"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/test/testwait"
)

func TestAnswersAndEventsSurviveTheWire(t *testing.T) {
	var b []byte
	asks := []schema.Ask{{Node: 1, Seq: 2}, {}, {Node: ^schema.Incarnation(0), Seq: ^uint64(0)}}
	for i, a := range asks {
		b = AppendAnswer(b, a, schema.Result{Code: schema.Granted, Fence: schema.Fence(i), Locks: []string{"a", "b"}})
	}
	var got []schema.Ask
	if err := EachAnswer(b, func(a schema.Ask, r schema.Result) { got = append(got, a) }); err != nil || !slices.Equal(got, asks) {
		t.Errorf("got answers to %v, %v; want %v", got, err, asks)
	}
	for cut := 1; cut < len(b); cut++ {
		if err := EachAnswer(b[:cut], func(schema.Ask, schema.Result) {}); err != nil && !errors.Is(err, ErrGarbage) {
			t.Errorf("cut after %d bytes: got error %v, want %v", cut, err, ErrGarbage)
		}
	}
	if err := WithEvents([]byte("garbage"), nil); !errors.Is(err, ErrGarbage) {
		t.Errorf("events: got error %v, want %v", err, ErrGarbage)
	}
}

func TestBusyReaderDoesNotBlameTheOtherNode(t *testing.T) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	there, err := net.Dial("tcp", ln.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer there.Close()
	here, err := ln.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer here.Close()
	readLate := func(when string, event int16, want error) {
		t.Helper()
		testwait.Until(t, when, func() bool { ready, _ := sockstate.Poll(here, event); return ready })
		_ = here.SetReadDeadline(time.Unix(1, 0))
		_, err := bufio.NewReader(PatientReader{Conn: here}).ReadByte()
		if !errors.Is(err, want) {
			t.Errorf("%s: got %v, want %v", when, err, want)
		}
	}
	readLate("silence", unix.POLLOUT, os.ErrDeadlineExceeded)
	_, _ = io.WriteString(there, "x")
	readLate("an unread message", unix.POLLIN, nil)
	_, _ = io.WriteString(there, "x")
	there.Close()
	readLate("the last message of a node that has given up", unix.POLLRDHUP, os.ErrDeadlineExceeded)
}
