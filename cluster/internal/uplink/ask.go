package uplink

import (
	"context"
	"encoding/binary"
	"encoding/json"

	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/fsm/schema"
)

// AskAnchored asks another server of this host which of the fences have an anchor there. If that
// server does not answer in time, all of the fences count as anchored. If it is disconnected, it
// counts as dead, and its anchors as closed.
//
// No release answers this question with an error, so the only other error is peerwire.ErrLinkDown.
// The answering server must never fail either: the asking node would free holds whose anchors are open.
func (l *Link) AskAnchored(ctx context.Context, fences []schema.Fence) (list []schema.Fence) {
	ctx, cancel := context.WithTimeout(ctx, peerwire.NeighbourWait)
	defer cancel()
	b, err := l.Ask(ctx, peerwire.AskAnchors, peerwire.MustJSON(fences))
	switch {
	case ctx.Err() != nil:
		return fences
	case err == nil:
		err = json.Unmarshal(b, &list)
	}
	if err != nil {
		l.log("cannot learn which holds have an anchor at another node of this host", "error", err)
		return nil
	}
	return list
}

// AnswerQuery decodes a server's query. It returns a function that calls f, and sends the result
// as the answer.
func AnswerQuery[Q, A any](l *Link, b []byte, f func(Q) A) (send func(), err error) {
	id, b, err := peerwire.Uvarint(b)
	question, err := peerwire.Decoded[Q](b, err)
	return func() {
		l.mu.Lock()
		out := l.out
		l.mu.Unlock()
		if err != nil || out == nil {
			return
		}
		answer := peerwire.MustJSON(f(question))
		if peerwire.CheckSize(answer, peerwire.MaxRequest) == nil { // without an answer, the server stays in doubt
			out.Send(peerwire.FrameQueryReply, append(binary.AppendUvarint(nil, id), answer...))
		}
	}, err
}
