package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"time"

	"github.com/lockerd/lockerd/cmd/internal/docker"
)

// engineTime is how long the engine may take for a request of our own, before it counts as hanging.
const engineTime = 5 * time.Second

var (
	errUnknown  = errors.New("the engine does not know it")
	errConflict = errors.New("the state of the container does not allow the request")
)

// engine is a client of the Docker Engine API. Its paths have no version, so they work with every engine.
type engine struct{ *http.Transport }

func newEngine(socket string) engine {
	return engine{&http.Transport{
		DisableCompression: true,
		DisableKeepAlives:  true, // a restart of the engine must not fail a later request
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", socket)
		},
	}}
}

// details has the fields that we need of a container or an exec.
type details struct {
	ID, Name string
	State    struct{ Running, Paused bool }
	Config   struct{ StopSignal string }

	// Only an exec has these.
	ContainerID string
	Running     bool
	ExitCode    *int
}

func (e engine) inspect(ctx context.Context, path string) (d details, err error) {
	err = e.call(ctx, http.MethodGet, path+"/json", &d)
	return d, err
}

func (e engine) post(ctx context.Context, path string) error {
	return e.call(ctx, http.MethodPost, path, nil)
}

// canPause is false for a rootless engine without cgroups.
func (e engine) canPause(ctx context.Context) (bool, error) {
	var info struct{ CgroupDriver string }
	err := e.call(ctx, http.MethodGet, "/info", &info)
	return info.CgroupDriver != "none", err
}

func (e engine) call(ctx context.Context, method, path string, result any) error {
	q, err := http.NewRequestWithContext(ctx, method, "http://docker"+path, nil)
	if err != nil {
		return err
	}
	answer, err := e.RoundTrip(q)
	if err != nil {
		return fmt.Errorf("the engine does not answer: %w", err)
	}
	defer answer.Body.Close()
	switch {
	case answer.StatusCode == http.StatusNotFound:
		return errUnknown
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
