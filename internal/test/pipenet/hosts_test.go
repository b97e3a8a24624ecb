package pipenet

import (
	"io"
	"testing"
	"testing/synctest"
	"time"
)

func TestOneWayCutHoldsBackOneDirectionOfAllPorts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := New()
		ln, _ := n.Listen("b:1")
		near, _ := n.Dial(t.Context(), "a:7", "b:1")
		far, _ := ln.Accept()
		defer near.Close()
		defer far.Close()
		arrives := func(from io.Writer, to *Conn) bool {
			_, _ = from.Write([]byte{1})
			_ = to.SetReadDeadline(time.Now().Add(time.Second))
			_, err := to.Read(make([]byte, 8))
			return err == nil
		}
		n.CutOneWay("a", "b")
		if arrives(near, far.(*Conn)) || !arrives(far, near.(*Conn)) || near.(*Conn).Silence() != time.Second {
			t.Error("want that only the bytes from b arrive, and a second of silence")
		}
		n.Heal()
		n.Isolate("a")
		n.Isolate("c")
		n.Reconnect("a")
		if !arrives(near, far.(*Conn)) || near.(*Conn).Silence() != 0 {
			t.Error("the link has not returned")
		}
	})
}
