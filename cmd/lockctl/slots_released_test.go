package main

import (
	"io"
	"net/http"
	"strings"
	"testing"
)

func TestAPoolIsListedByANodeThatKnowsNoUsers(t *testing.T) {
	routes := http.NewServeMux()
	routes.HandleFunc("GET /v1/slots", func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, `[{"lock":"gpu","used":1,"count":8}]`) })
	var out, errs strings.Builder
	code := run(t.Context(), []string{"--addr", serve(t, routes), "slots", "gpu"}, &out, &errs)
	if code != 0 || !strings.Contains(out.String(), "1 of 8") || !strings.Contains(errs.String(), "older release") {
		t.Errorf("got status %d, %q and %q", code, &out, &errs)
	}
}
