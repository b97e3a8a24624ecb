package adminhttp

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"runtime/pprof"
	"strconv"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/access"
	"github.com/lockerd/lockerd/transport"
)

const maxProfileSeconds = 600

// profile answers GET /debug/pprof/NAME[?seconds=N][&debug=N], at the paths of package net/http/pprof.
// An import of that package would also publish the profiles on http.DefaultServeMux, in every program
// that embeds a node.
func (p *webPort) profile(w http.ResponseWriter, r *http.Request) {
	if c := connected(r); !c.OnSocket() || !c.IsAdmin() {
		failNode(w, p.access.Refuse(c, access.Permission, describe(r), "only the admin socket serves profiles: use curl --unix-socket as root on the node's host"))
		return
	}
	name := r.PathValue("name")
	if name == "profile" {
		profileProcessor(w, r)
		return
	}
	profile := pprof.Lookup(name)
	if profile == nil {
		fail(w, http.StatusNotFound, fmt.Errorf("there is no profile %q: ask for profile, heap, allocs or goroutine", transport.Excerpt(name)))
		return
	}
	debug, err := boundedNumber(r, "debug", "0", 0, 2)
	if err != nil {
		fail(w, http.StatusBadRequest, err)
		return
	}
	w.Header().Set("Content-Type", "application/octet-stream")
	_ = profile.WriteTo(steadyWriter{w}, debug) // if this fails, the client has gone
}

func profileProcessor(w http.ResponseWriter, r *http.Request) {
	seconds, err := boundedNumber(r, "seconds", "30", 1, maxProfileSeconds)
	if err != nil {
		fail(w, http.StatusBadRequest, err)
		return
	}
	var profile bytes.Buffer
	err = pprof.StartCPUProfile(&profile)
	if err != nil {
		fail(w, http.StatusConflict, fmt.Errorf("%w: ask again when that profile has ended", err))
		return
	}
	select {
	case <-time.After(time.Duration(seconds) * time.Second):
	case <-r.Context().Done():
	}
	pprof.StopCPUProfile()
	if r.Context().Err() != nil {
		fail(w, http.StatusBadRequest, errors.New(clientClosed))
		return
	}
	w.Header().Set("Content-Type", "application/octet-stream")
	_, _ = profile.WriteTo(steadyWriter{w}) // if this fails, the client has gone
}

// boundedNumber returns a parameter of the query, or the preset if the query lacks it.
func boundedNumber(r *http.Request, name, preset string, low, high int) (int, error) {
	n, err := strconv.Atoi(cmp.Or(r.URL.Query().Get(name), preset))
	if err != nil || n < low || n > high {
		return 0, fmt.Errorf("%s must be a whole number from %d to %d", name, low, high)
	}
	return n, nil
}
