package cluster

import (
	"bytes"
	"context"
	"encoding/binary"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/peerwire"
)

// query sends a question from this server to the other node, over the connection that the other node
// has opened. It is the reverse of link.ask. If that connection ends first, the error is errLinkDown.
func (p *peer) query(ctx context.Context, kind byte, question any, wait time.Duration) ([]byte, error) {
	answer := make(chan []byte, 1)
	p.mu.Lock()
	p.lastID++
	id := p.lastID
	p.queries[id] = answer
	p.mu.Unlock()
	defer func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		delete(p.queries, id)
	}()
	p.out.Send(kind, append(binary.AppendUvarint(nil, id), mustJSON(question)...))
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	select {
	case b := <-answer:
		return b, nil
	case <-p.gone:
		return nil, errLinkDown
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// handleQueryReply passes the answer to the call of query that waits for it.
func (p *peer) handleQueryReply(b []byte) error {
	id, b, err := peerwire.Uvarint(b)
	if err != nil {
		return err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if answer := p.queries[id]; answer != nil {
		delete(p.queries, id)
		answer <- bytes.Clone(b)
	}
	return nil
}

// answerQuery decodes a server's query. It returns a function that calls f, and sends the result
// as the answer.
func answerQuery[Q, A any](l *link, b []byte, f func(Q) A) (send func(), err error) {
	id, b, err := peerwire.Uvarint(b)
	question, err := decoded[Q](b, err)
	return func() {
		l.mu.Lock()
		out := l.out
		l.mu.Unlock()
		if err != nil || out == nil {
			return
		}
		answer := mustJSON(f(question))
		if peerwire.CheckSize(answer, maxPeerRequest) == nil { // without an answer, the server stays in doubt
			out.Send(peerwire.FrameQueryReply, append(binary.AppendUvarint(nil, id), answer...))
		}
	}, err
}
