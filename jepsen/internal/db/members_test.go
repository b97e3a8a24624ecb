package db

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"path/filepath"
	"testing"
	"time"

	"github.com/lockerd/lockerd/jepsen/internal/proc"
)

// A request counts as refused only if the node answers with a refusal. After any other error,
// the outcome counts as unknown.
func TestAdminRequestsUseTheSocket(t *testing.T) {
	path := filepath.Join(t.TempDir(), "s")
	n := &Node{Proc: &proc.Proc{Name: "n1"}, socket: adminSocket(path, nil)}
	ln, err := net.ListenUnix("unix", &net.UnixAddr{Name: path})
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	ln.SetUnlinkOnClose(false) // a killed node leaves its socket behind

	short, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
	defer cancel()
	if err := n.Remove(short, "n2"); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("a stopped node: got %v, want a timeout", err)
	}

	m := http.NewServeMux()
	m.HandleFunc("POST /v1/transfer", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, `{"leader":"n2"}`) })
	m.HandleFunc("POST /v1/remove", func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusConflict) })
	go func() { _ = http.Serve(ln, m) }() // until the listener is closed
	if leader, err := n.Transfer(t.Context(), ""); leader != "n2" || err != nil {
		t.Errorf("a transfer: got %q, %v; want n2", leader, err)
	}
	if err := n.Remove(t.Context(), "n2"); !errors.Is(err, ErrRefused) {
		t.Errorf("a refused removal: got %v, want ErrRefused", err)
	}

	_ = ln.Close()
	if err := n.Remove(t.Context(), "n2"); err == nil || errors.Is(err, ErrRefused) {
		t.Errorf("a stale socket: got %v, want another error than ErrRefused", err)
	}
}
