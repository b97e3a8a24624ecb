package main

import (
	"context"
	"errors"
	"io"
	"strings"
	"testing"
	"time"
)

// Sometimes lockctl itself reads nothing for a long time, for example while its output is
// blocked. That does not count as silence of the node.
func TestBlockedOutputIsNotSilenceOfTheNode(t *testing.T) {
	limit := maxSilence
	defer func() { maxSilence = limit }()
	maxSilence = 100 * time.Millisecond
	ctx, cancel := context.WithCancelCause(t.Context())
	defer cancel(nil)
	r, w := io.Pipe()
	defer context.AfterFunc(ctx, func() { w.CloseWithError(context.Cause(ctx)) })()
	go io.WriteString(w, "{}\n")
	p := &program{}
	err := p.readLines(ctx, cancel, r, func([]byte) error {
		time.Sleep(3 * maxSilence)
		if ctx.Err() != nil {
			t.Errorf("the stream ended while lockctl did not read: %v", context.Cause(ctx))
		}
		return nil
	})
	if !errors.Is(err, errNoAnswer) || !strings.Contains(err.Error(), "timeout after 100ms") {
		t.Errorf("the node was silent: got error %v, want a timeout", err)
	}
}
