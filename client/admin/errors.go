package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/internal/conn/keys"
	"github.com/lockerd/lockerd/internal/conn/seek"
)

// The errors of this package wrap these. Use errors.Is.
var (
	// ErrRefused means that the request has changed nothing, and that a retry does not help.
	ErrRefused = errors.New("refused")

	// ErrNoAnswer means that no usable answer came from the node or from its cluster. The request may
	// have taken effect, unless the error also wraps [ErrNotSent]. The client does not retry it.
	ErrNoAnswer = errors.New("no answer")

	// ErrNotSent means that no node has received the request, so it is safe to send it again.
	ErrNotSent = errors.New("the request was not sent")

	// ErrStillHeld means that a broken holder lives on after its notice, and so keeps its lock. It has been told to stop.
	ErrStillHeld = errors.New("the break has not freed the lock")

	// ErrThawed means that a freeze has ended, or may have ended, before the request to thaw. A copy
	// that was made during this freeze may be inconsistent.
	ErrThawed = errors.New("thawed too early")

	// ErrNoTLS means that an address asks for TLS, but the client has no means to verify the node.
	ErrNoTLS = errors.New("https:// needs a key, a token or a CA to verify the node")
)

// StatusError is an error that a node has answered with. It wraps [ErrNoAnswer] if the node got no
// answer from its cluster, [ErrStillHeld] for such a break, and [ErrRefused] otherwise.
type StatusError struct {
	Node    string // address or socket
	Code    int    // HTTP status
	Message string
}

func (e *StatusError) Error() string {
	if e.Code == http.StatusServiceUnavailable {
		return fmt.Sprintf("%v from the cluster: %s says: %s", ErrNoAnswer, e.Node, e.Message)
	}
	if e.Code == http.StatusLocked {
		return e.Message
	}
	// Every release words this refusal as encoding/json does.
	_, field, isUnknown := strings.Cut(e.Message, "read the request: json: unknown field ")
	if isUnknown && e.Code == http.StatusBadRequest {
		return fmt.Sprintf("%v: the node at %s is of an older release, which does not know the option %s: upgrade lockerd there, or ask a newer node", ErrRefused, e.Node, field)
	}
	return fmt.Sprintf("%v: %s", ErrRefused, e.Message)
}

func (e *StatusError) Unwrap() error {
	switch e.Code {
	case http.StatusServiceUnavailable:
		return ErrNoAnswer
	case http.StatusLocked:
		return ErrStillHeld
	}
	return ErrRefused
}

// notSent adds ErrNotSent to an error, and keeps its text.
type notSent struct{ error }

func (e notSent) Unwrap() []error { return []error{e.error, ErrNotSent} }

type timeout time.Duration

func (t timeout) Error() string { return fmt.Sprintf("timeout after %v", time.Duration(t)) }
func (timeout) Unwrap() error   { return context.DeadlineExceeded }

// failed explains the error of a connection.
func (c *Client) failed(ctx context.Context, node seek.Server, err error) error {
	err = cmp.Or(context.Cause(ctx), err)
	if keys.Refused(err) {
		return fmt.Errorf("%w: the key or token does not fit the cluster (TLS with %s: %w); get the current one, or set IPCLOCKER_TLS_CA if the nodes have certificates of your own authority", ErrRefused, node, err)
	}
	if op, ok := errors.AsType[*net.OpError](err); ok {
		err = op.Err
	}
	switch {
	case c.options.Socket == "":
		return &silentNodes{[]string{fmt.Sprint(node)}, fmt.Errorf("%w%s", err, portHint(node.Name))}
	case errors.Is(err, os.ErrPermission):
		return fmt.Errorf("%w: %s is for root and for the user that lockerd runs as", ErrRefused, node)
	case errors.Is(err, os.ErrNotExist), errors.Is(err, syscall.ECONNREFUSED):
		err = errors.New("no lockerd listens on this socket (use the path that lockerd has for --admin)")
	}
	return fmt.Errorf("%w from %s: %w", ErrNoAnswer, node, err)
}

// silentNodes is the error of the nodes that have not answered for the same cause.
type silentNodes struct {
	nodes []string
	cause error
}

func (e *silentNodes) Error() string {
	return fmt.Sprintf("%v from %s: %v", ErrNoAnswer, strings.Join(e.nodes, ", "), e.cause)
}

func (e *silentNodes) Unwrap() []error { return []error{ErrNoAnswer, e.cause} }

// byCause makes one error from those of several nodes. A refusal stands alone: that node is alive, and the
// user can act on its answer. Otherwise each cause appears once.
func byCause(failures ...error) error {
	var all []error
	for _, err := range failures {
		if list, ok := errors.AsType[seek.Errors](err); ok && len(list) > 0 {
			all = append(all, list...)
		} else {
			all = append(all, err)
		}
	}
	var causes seek.Errors
	groups := make(map[string]*silentNodes)
	for _, err := range all {
		switch e, ok := errors.AsType[*silentNodes](err); {
		case errors.Is(err, ErrRefused):
			return err
		case !ok:
			causes = append(causes, err)
		case groups[e.cause.Error()] == nil:
			g := &silentNodes{slices.Clone(e.nodes), e.cause}
			groups[e.cause.Error()], causes = g, append(causes, g)
		default:
			g := groups[e.cause.Error()]
			g.nodes = append(g.nodes, e.nodes...)
		}
	}
	return causes
}

// portHint returns the end of an error message, if addr has one of lockerd's other default ports.
func portHint(addr string) string {
	_, port, _ := net.SplitHostPort(addr)
	use := map[string]string{"1751": "clients", "1752": "pidstat", "1753": "other nodes", "1754": "gossip"}[port]
	if use == "" {
		return ""
	}
	return fmt.Sprintf("; port %s is for %s, and the HTTP port is usually %s", port, use, defaultPort)
}
