package nodetest

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"
)

// Get sends a GET request.
func Get(t testing.TB, url string) (code int, body string) {
	t.Helper()
	r, err := http.Get(url)
	Must(t, err)
	defer r.Body.Close()
	b, err := io.ReadAll(r.Body)
	Must(t, err)
	return r.StatusCode, string(b)
}

// Watch opens an event stream. Each call of next returns the next line, or "" after the end of
// the stream.
func Watch(t testing.TB, url string) (next func() string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	t.Cleanup(cancel)
	r, err := http.NewRequestWithContext(ctx, "GET", url, nil)
	Must(t, err)
	resp, err := http.DefaultClient.Do(r)
	Must(t, err)
	t.Cleanup(func() { resp.Body.Close() })
	if resp.StatusCode != 200 {
		b, _ := io.ReadAll(resp.Body)
		t.Fatalf("GET %s: got %d %s, want 200", url, resp.StatusCode, b)
	}
	lines := bufio.NewReader(resp.Body)
	return func() string {
		s, err := lines.ReadString('\n')
		if err != nil && !errors.Is(err, io.EOF) {
			t.Fatal(err)
		}
		return strings.TrimSpace(s)
	}
}

// Post sends a POST request with a JSON body.
func Post(t testing.TB, url, body string) (code int, answer string) {
	t.Helper()
	r, err := http.Post(url, "application/json", strings.NewReader(body))
	Must(t, err)
	defer r.Body.Close()
	b, err := io.ReadAll(r.Body)
	Must(t, err)
	return r.StatusCode, string(b)
}
