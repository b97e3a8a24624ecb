package farm

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
)

// Limits of one request.
const (
	answerTime = 3 * time.Second
	maxAnswer  = 64 << 20
)

// Each request has a new connection, because an old one may lead to a node that has ended.
var web = &http.Client{Timeout: answerTime, Transport: &http.Transport{DisableKeepAlives: true}}

// get requests path from the node. A status other than 200 is an error.
func (n *Node) get(ctx context.Context, path string) ([]byte, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+n.HTTP()+path, nil)
	if err != nil {
		return nil, err
	}
	resp, err := web.Do(req)
	if err != nil {
		return nil, fmt.Errorf("ask %s: %w", n.Name, err)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(io.LimitReader(resp.Body, maxAnswer))
	if err != nil {
		return nil, fmt.Errorf("ask %s: %w", n.Name, err)
	}
	if resp.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("%s answers %s: %s", n.Name, resp.Status, strings.TrimSpace(string(body)))
	}
	return body, nil
}

// Status asks the node for its status.
func (n *Node) Status(ctx context.Context) (api.Status, error) {
	var s api.Status
	b, err := n.get(ctx, "/v1/status")
	if err == nil {
		err = json.Unmarshal(b, &s)
	}
	return s, err
}

// Ready asks /readyz: nil if the node can serve.
func (n *Node) Ready(ctx context.Context) error {
	_, err := n.get(ctx, "/readyz")
	return err
}

// AwaitReady waits until the node can serve. It returns an error if the node exits first.
func (n *Node) AwaitReady(ctx context.Context) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	return Await(ctx, n.Name+" to be ready", func() error {
		err := n.Ready(ctx)
		if err != nil && !n.Running() {
			err = errors.New(lastLine(n.Log()))
			cancel(fmt.Errorf("%s has ended", n.Name))
		}
		return err
	})
}

func lastLine(s string) string {
	s = strings.TrimSpace(s)
	return s[strings.LastIndexByte(s, '\n')+1:]
}
