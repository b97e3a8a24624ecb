package main

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"

	"github.com/lockerd/lockerd/cluster/api"
)

func TestBreakTellsAllHoldersBeforeItWaits(t *testing.T) {
	const n = 2*breaksAtOnce + 1
	var table api.Locks
	for i := range uint64(n) {
		name := fmt.Sprint("flood/", i)
		table.Holds = append(table.Holds, api.Hold{Lock: name, Locks: []string{name}, Owner: "w1_7_ann", Fence: i + 1})
	}
	var mu sync.Mutex
	told, awaited := make(map[uint64]bool), 0
	addr := serve(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		mu.Lock()
		defer mu.Unlock()
		w.Header().Set("Content-Type", "application/json")
		if r.URL.Path != "/v1/break" {
			_ = json.NewEncoder(w).Encode(table)
			return
		}
		var req api.BreakRequest
		_ = json.NewDecoder(r.Body).Decode(&req)
		told[req.Fence] = true
		a := api.BreakAnswer{Locks: req.Locks, Owners: []string{"w1_7_ann"}}
		if r.URL.Query().Get("wait_ms") == "0" {
			a.Ending = []uint64{req.Fence}
		} else if len(told) == n {
			awaited++
		}
		_ = json.NewEncoder(w).Encode(a)
	}))
	code, out, errs := lockctl(t, addr, "break --prefix flood/")
	mu.Lock()
	defer mu.Unlock()
	if code != 0 || awaited != n || strings.Count(out, "flood/") != n {
		t.Errorf("got status %d, %q and %q; %d of %d waits began after all were told", code, out, errs, awaited, n)
	}
}
