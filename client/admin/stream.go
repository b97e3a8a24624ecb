package admin

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"sync/atomic"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/conn/seek"
)

const (
	maxLine       = 1 << 20 // bytes
	silenceChecks = 7       // ticks within the longest silence
	notReading    = math.MinInt64
)

// download is an answer that may take any time, as long as the node is not silent.
//
// Delays of this process are no silence of the node. The process may be stopped for a while, so
// silence is counted in ticks, and a ticker drops the ticks that it has missed. The caller may be
// busy between two reads, so the count is then notReading, from which it never reaches the limit.
type download struct {
	node    seek.Server
	body    io.ReadCloser
	ticks   atomic.Int64
	cancel  context.CancelCauseFunc
	explain func(error) error
}

func (c *Client) download(ctx context.Context, r request, silence time.Duration) (d *download, err error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer time.AfterFunc(c.options.Timeout, func() { cancel(timeout(c.options.Timeout)) }).Stop()
	d = &download{cancel: cancel, explain: func(err error) error { return c.failed(ctx, d.node, err) }}
	if d.node, err = c.choose(ctx, r.path, r.body != nil); err == nil {
		d.body, err = c.send(ctx, d.node, r)
	}
	if err != nil {
		cancel(nil)
		return nil, err
	}
	d.ticks.Store(notReading)
	go d.watch(ctx, silence)
	return d, nil
}

func (d *download) watch(ctx context.Context, silence time.Duration) {
	tick := time.NewTicker(max(1, silence/silenceChecks))
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			if d.ticks.Add(1) > silenceChecks {
				d.cancel(timeout(silence))
			}
		}
	}
}

func (d *download) Read(b []byte) (int, error) {
	d.ticks.Store(0)
	defer d.ticks.Store(notReading)
	n, err := d.body.Read(b)
	if err != nil && err != io.EOF {
		err = d.explain(err)
	}
	return n, err
}

func (d *download) Close() error {
	d.cancel(nil)
	return d.body.Close()
}

// Stream delivers events, or the states of an order. It ends with the context that opened it. The
// caller must close it.
type Stream[T any] struct {
	from    *download
	lines   *bufio.Scanner
	arrived func(*T) (last bool)
	err     error
}

func openStream[T any](ctx context.Context, c *Client, r request, arrived func(*T) (last bool)) (*Stream[T], error) {
	d, err := c.download(ctx, r, c.options.Silence)
	if err != nil {
		return nil, err
	}
	s := &Stream[T]{from: d, lines: bufio.NewScanner(d), arrived: arrived}
	s.lines.Buffer(nil, maxLine)
	return s, nil
}

// Next waits for the next value. After the last state of an order, it returns io.EOF. Every other end
// of the stream wraps [ErrNoAnswer].
func (s *Stream[T]) Next() (v T, err error) {
	if s.err != nil {
		return v, s.err
	}
	if v, s.err = s.read(); s.err != nil {
		return v, s.err
	}
	if s.arrived(&v) {
		s.err = io.EOF
	}
	return v, nil
}

func (s *Stream[T]) read() (v T, err error) {
	for s.lines.Scan() {
		line := s.lines.Bytes()
		if len(bytes.TrimSpace(line)) == 0 {
			continue
		}
		if last, _ := decode[api.Failure](s.from.node, line); last.Error != "" {
			return v, fmt.Errorf("%w: %s has ended the stream: %s", ErrNoAnswer, s.from.node, last.Error)
		}
		return decode[T](s.from.node, line)
	}
	if err = s.lines.Err(); !errors.Is(err, ErrNoAnswer) {
		err = s.from.explain(cmp.Or(err, io.ErrUnexpectedEOF))
	}
	return v, err
}

// JSON returns the last value of Next as the node has sent it.
func (s *Stream[T]) JSON() json.RawMessage { return bytes.Clone(s.lines.Bytes()) }

// Close ends the stream. Another goroutine may call it to interrupt Next.
func (s *Stream[T]) Close() error { return s.from.Close() }
