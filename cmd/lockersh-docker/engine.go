package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/cmd/internal/docker"
)

// engineTime is how long the engine may take for a request of our own, before it counts as hanging.
const engineTime = 5 * time.Second

var (
	errSilent   = errors.New("the engine does not answer")
	errMissing  = errors.New("the engine does not know it")
	errConflict = errors.New("the state of the container does not allow the request")
)

// engine is a client of the Docker Engine API. Its paths have no version, so they work with every engine.
type engine struct {
	*http.Transport
	socket   string
	isPodman atomic.Bool
	freezes  atomic.Bool // a Docker engine has said that it has cgroups
}

func newEngine(socket string) *engine {
	return &engine{socket: socket, Transport: &http.Transport{
		DisableCompression: true,
		DisableKeepAlives:  true, // a restart of the engine must not fail a later request
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", socket)
		},
	}}
}

// dial opens a connection for a request of the job. It waits while the engine's backlog is full.
func (e *engine) dial() (*net.UnixConn, error) {
	for until := time.Now().Add(engineTime); ; time.Sleep(hurriedInterval) {
		c, err := net.DialUnix("unix", nil, &net.UnixAddr{Name: e.socket})
		if !errors.Is(err, syscall.EAGAIN) || time.Now().After(until) {
			return c, err
		}
	}
}

func (e *engine) inspect(ctx context.Context, path string) (d docker.Details, err error) {
	err = e.call(ctx, http.MethodGet, path+"/json", "", &d)
	return d, err
}

// canPause is false for a container without a cgroup of its own. Docker decides that for the whole
// engine. Podman decides it for each container, and always names a cgroup driver.
func (e *engine) canPause(ctx context.Context, path, id string) (bool, error) {
	if e.isPodman.Load() {
		var d struct{ State struct{ CgroupPath string } } // other fields have other types than in Docker's API
		err := e.call(ctx, http.MethodGet, "/v4.0.0/libpod"+path+"/json", "", &d)
		return strings.Contains(d.State.CgroupPath, id), err
	}
	if e.freezes.Load() {
		return true, nil
	}
	var info struct{ CgroupDriver string }
	err := e.call(ctx, http.MethodGet, "/info", "", &info)
	can := err == nil && info.CgroupDriver != "none"
	e.freezes.Store(can)
	return can, err
}

func (e *engine) call(ctx context.Context, method, path, body string, result any) error {
	q, err := http.NewRequestWithContext(ctx, method, "http://docker"+path, strings.NewReader(body))
	if err != nil {
		return err
	}
	q.Header.Set("Content-Type", "application/json")
	answer, err := e.RoundTrip(q)
	if err != nil {
		return fmt.Errorf("%w: %w", errSilent, err)
	}
	defer answer.Body.Close()
	if answer.Header.Get("Libpod-Api-Version") != "" {
		e.isPodman.Store(true)
	}
	switch {
	case answer.StatusCode == http.StatusNotFound:
		return errMissing
	case answer.StatusCode == http.StatusConflict:
		return errConflict
	case answer.StatusCode >= http.StatusBadRequest:
		failure := struct{ Message string }{answer.Status}
		_ = docker.Decode(answer.Body, &failure)
		return fmt.Errorf("the engine says: %.200s", failure.Message)
	case result != nil:
		return docker.Decode(answer.Body, result)
	}
	return nil
}
