package main

import (
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
)

func TestBreakSaysOnceThatItWaitsForASilentHost(t *testing.T) {
	var looks atomic.Int32
	seen := make(chan struct{})
	addr := serve(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/v1/locks":
			if looks.Add(1) == 2 {
				close(seen)
			}
			_, _ = io.WriteString(w, `{"holds":[{"locks":["db"],"host":"w1","doubt":{"state":"silent"},"ending":{"left_ms":278000}}]}`)
		case "/v1/break":
			select {
			case <-seen:
			case <-r.Context().Done():
			}
			_, _ = io.WriteString(w, `{"locks":["db"],"owners":["ann"]}`)
		default:
			_, _ = io.WriteString(w, "{}")
		}
	}))
	code, _, errs := lockctl(t, addr, "break db")
	if code != 0 || strings.Count(errs, "waiting for db: host w1 has been silent") != 1 || !strings.Contains(errs, "in 4m38s") {
		t.Errorf("got status %d and %q", code, errs)
	}
}
