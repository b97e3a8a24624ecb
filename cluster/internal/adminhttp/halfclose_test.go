package adminhttp

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/cluster/internal/pace"
	"github.com/lockerd/lockerd/cluster/internal/question"
)

// slowNode answers so late that the HTTP server has noticed the client's FIN. Like a real node, it gives up
// when the context ends.
type slowNode struct{ *adminFake }

func dawdle(ctx context.Context) error {
	select {
	case <-ctx.Done():
	case <-time.After(20 * time.Millisecond):
	}
	return ctx.Err()
}

func (n slowNode) Inquire(ctx context.Context, q question.Question) (question.Answer, error) {
	_ = dawdle(ctx) // a leader reads its table without waiting
	return n.adminFake.Inquire(ctx, q)
}

func (n slowNode) Members(ctx context.Context) ([]api.Member, error) {
	list, _ := n.adminFake.Members(ctx)
	return list, dawdle(ctx)
}

func (n slowNode) Ready(ctx context.Context) error { return dawdle(ctx) }
func (slowNode) Listings() *pace.Gate              { return pace.New(time.Second) }

// getAndCloseWrite asks as nc -N does.
func getAndCloseWrite(t *testing.T, addr net.Addr, path string) (code int, body string) {
	c := nodetest.DialTest(t, addr)
	fmt.Fprintf(c, "GET %s HTTP/1.0\r\nHost: localhost\r\n\r\n", path)
	nodetest.Must(t, c.(*net.TCPConn).CloseWrite())
	resp, err := http.ReadResponse(bufio.NewReader(c), nil)
	nodetest.Must(t, err)
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	nodetest.Must(t, err)
	return resp.StatusCode, string(b)
}

func TestClientThatClosesItsSendingSideGetsWholeAnswers(t *testing.T) {
	n, _ := fakeWeb(t)
	s := httptest.NewUnstartedServer(nil)
	s.Config = New(slowNode{n}, nil, hclog.NewNullLogger())
	s.Start()
	defer s.Close()

	var spec struct{ Paths map[string]map[string]any }
	text, err := os.ReadFile("../../../docs/openapi.json")
	nodetest.Must(t, err)
	nodetest.Must(t, json.Unmarshal(text, &spec))
	if len(spec.Paths) == 0 {
		t.Fatal("the description of the API has no paths")
	}
	for path, methods := range spec.Paths {
		if methods["get"] == nil || path == "/v1/events" {
			continue
		}
		wantCode, want := nodetest.Get(t, s.URL+path)
		code, got := getAndCloseWrite(t, s.Listener.Addr(), path)
		sameShape := strings.Count(got, "\n") == strings.Count(want, "\n") && strings.Count(got, "{") == strings.Count(want, "{")
		if code != wantCode || !sameShape && path != "/metrics" {
			t.Errorf("%s: got %d %s, want %d %s", path, code, got, wantCode, want)
		}
	}
	_, got := getAndCloseWrite(t, s.Listener.Addr(), "/v1/events")
	if !strings.Contains(got, `{"error":"`+clientClosed) {
		t.Errorf("the stream of events ends with %q, want an error", got)
	}
}
