package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/getopt"
	"github.com/lockerd/lockerd/internal/keys"
	"github.com/lockerd/lockerd/transport"
)

// maxAnswer is the maximum size of an answer, in bytes. It is enough for a table of several million
// locks.
const maxAnswer = 4 << 30

// ask sends a request to the node and returns the whole answer. A request with a body is a
// POST.
func (p *program) ask(ctx context.Context, path string, query url.Values, body any) ([]byte, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, p.timeout, fmt.Errorf("timeout after %v", p.timeout))
	defer cancel()
	resp, err := p.open(ctx, path, query, body)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(io.LimitReader(resp.Body, maxAnswer))
	if err != nil {
		return nil, p.noAnswer(ctx, err)
	}
	return b, nil
}

// get asks the node and decodes its answer into v.
func (p *program) get(ctx context.Context, path string, v any) error {
	b, err := p.ask(ctx, path, nil, nil)
	if err != nil {
		return err
	}
	return p.decode(b, v)
}

// decode decodes JSON that the node has sent.
func (p *program) decode(text []byte, v any) error {
	if err := json.Unmarshal(text, v); err != nil {
		return fmt.Errorf("%w from %s that lockctl understands: %w", errNoAnswer, p.where(), err)
	}
	return nil
}

// open sends a request, and returns the response, whose body the caller must close. The error wraps
// errRefused if the node refused, and errNoAnswer if there was no usable answer. If the address or the
// key file is invalid, the error wraps neither.
func (p *program) open(ctx context.Context, path string, query url.Values, body any) (*http.Response, error) {
	to, err := p.route()
	if err != nil {
		return nil, err
	}
	u := url.URL{Scheme: to.scheme, Host: to.host, Path: path, RawQuery: query.Encode()}
	method := http.MethodGet
	var content io.Reader
	if body != nil {
		method = http.MethodPost
		b, err := json.Marshal(body)
		if err != nil {
			return nil, err
		}
		content = bytes.NewReader(b)
	}
	req, err := http.NewRequestWithContext(ctx, method, u.String(), content)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", p.where(), err)
	}
	req.Header.Set(transport.ProgramHeader, "lockctl")
	if body != nil {
		req.Header.Set("Content-Type", "application/json")
	}
	if to.token != "" {
		req.Header.Set("Authorization", "Bearer "+to.token)
	}
	resp, err := to.web.Do(req)
	if err != nil {
		return nil, p.noAnswer(ctx, err)
	}
	if resp.StatusCode == http.StatusOK {
		return resp, nil
	}
	defer resp.Body.Close()
	var f api.Failure
	b, _ := io.ReadAll(io.LimitReader(resp.Body, 64<<10))
	if json.Unmarshal(b, &f) != nil || f.Error == "" {
		return nil, fmt.Errorf("%w from %s: it answers %q, so it is not a lockerd, or one of an older release: give the HTTP port of a node%s", errNoAnswer, p.where(), resp.Status, p.portHint())
	}
	if resp.StatusCode == http.StatusServiceUnavailable {
		return nil, fmt.Errorf("%w from the cluster: %s says: %s", errNoAnswer, p.where(), f.Error)
	}
	return nil, fmt.Errorf("%w: %s", errRefused, f.Error)
}

// where returns the admin socket or the address that lockctl sends requests to.
func (p *program) where() string {
	if p.socket != "" {
		return p.socket
	}
	return p.addr
}

// portHint returns a hint to append to an error message, if the address names a default port of
// lockerd other than the HTTP port. Otherwise it returns "".
func (p *program) portHint() string {
	_, port, _ := net.SplitHostPort(p.where())
	use := map[string]string{"1751": "clients", "1752": "pidstat", "1753": "other nodes", "1754": "gossip"}[port]
	if use == "" {
		return ""
	}
	return fmt.Sprintf("; port %s is for %s, and the HTTP port is usually %s", port, use, defaultPort)
}

// unsent is the error of a request that was not sent, because no connection could be made.
type unsent struct{ error }

func (u unsent) Unwrap() error { return u.error }

// noAnswer adds advice to the error of a failed connection or read. The result wraps errNoAnswer, or
// errRefused if TLS or the permissions of the admin socket have kept lockctl out. It also wraps an
// [unsent] if the node cannot have received the request.
func (p *program) noAnswer(ctx context.Context, err error) error {
	if cause := context.Cause(ctx); cause != nil {
		err = cause
	}
	var failed *url.Error
	if errors.As(err, &failed) && keys.Refused(err) {
		return fmt.Errorf("%w: TLS with %s: %w; check the key or the token, or set IPCLOCKER_TLS_CA if the nodes have certificates of your own authority", errRefused, p.addr, failed.Err)
	}
	var op *net.OpError
	if errors.As(err, &op) {
		if err = op.Err; op.Op == "dial" {
			err = unsent{err}
		}
	}
	switch {
	case p.socket == "":
		return fmt.Errorf("%w from %s: %w (give another node's HTTP port with --addr%s)", errNoAnswer, p.addr, err, p.portHint())
	case errors.Is(err, os.ErrPermission):
		return fmt.Errorf("%w: %s is for root and for the user that lockerd runs as", errRefused, p.socket)
	case errors.Is(err, os.ErrNotExist), errors.Is(err, syscall.ECONNREFUSED):
		err = unsent{errors.New("no lockerd listens on this socket (use the path that lockerd has for --admin)")}
	}
	return fmt.Errorf("%w from %s: %w", errNoAnswer, p.socket, err)
}

// show sends a request, and prints the answer, which it also returns. With --json it prints
// the node's JSON, indented. Otherwise it calls the function text to print the answer.
func show[T any](cmd *cobra.Command, p *program, path string, query url.Values, body any, text func(T)) (v T, err error) {
	answer, err := p.ask(cmd.Context(), path, query, body)
	if err == nil {
		err = p.decode(answer, &v)
	}
	if err != nil {
		return v, err
	}
	if !p.json {
		text(v)
		return v, nil
	}
	var b bytes.Buffer
	if err := json.Indent(&b, bytes.TrimSpace(answer), "", "  "); err != nil {
		return v, err
	}
	_, err = fmt.Fprintln(p.out, getopt.EscapeJSON(b.Bytes()))
	return v, err
}

func (p *program) printJSON(v any) error {
	text, err := json.MarshalIndent(v, "", "  ")
	if err == nil {
		_, err = fmt.Fprintln(p.out, getopt.EscapeJSON(text))
	}
	return err
}
