package adminhttp

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/question"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/transport"
)

// cancelWaiters answers POST /v1/cancel.
func (p *webPort) cancelWaiters(w http.ResponseWriter, r *http.Request) {
	who, ok := p.caller(w, r)
	if !ok {
		return
	}
	req, code, err := readCancel(r)
	if err != nil {
		fail(w, code, err)
		return
	}
	a, ok := p.inquire(w, r, question.Question{Topic: question.Waiters, Names: req.Locks, Prefix: req.Prefix, User: req.User, Host: req.Host})
	if !ok {
		return
	}
	chosen := append([]api.Waiter{}, a.Locks.Waiters...)
	who = claiming(who, r, req.By)
	err = p.access.MayCancel(who, a.Claims)
	if err != nil {
		failNode(w, err)
		return
	}
	if !req.DryRun {
		chosen, err = p.drop(r.Context(), chosen, req.By)
		p.access.NoteActor(r.Context(), who, "cancel", req.By, locksOf(chosen))
		p.log.Info("cancel", "locks", transport.ExcerptList(req.Locks), "prefix", transport.Excerpt(req.Prefix), "waiters", len(chosen),
			"by", transport.Excerpt(req.By), "who", who.String(), "from", who.From, "error", err)
	}
	if err != nil {
		failAdmin(w, err)
		return
	}
	answer(w, http.StatusOK, api.CancelAnswer{Waiters: chosen})
}

// locksOf returns each lock of the waiters once.
func locksOf(waiters []api.Waiter) (locks []string) {
	for _, w := range waiters {
		locks = append(locks, transport.ListFromUTF8(w.Locks)...)
	}
	slices.Sort(locks)
	return slices.Compact(locks)
}

// readCancel is like readBreak.
func readCancel(r *http.Request) (req api.CancelRequest, code int, err error) {
	code, err = readJSON(r, &req)
	if err != nil {
		return req, code, err
	}
	if (len(req.Locks) == 0) == (req.Prefix == "") {
		return req, http.StatusBadRequest, errors.New(`give either "locks" or "prefix"`)
	}
	req.Locks = transport.ListFromUTF8(req.Locks)
	for _, text := range []*string{&req.Prefix, &req.User, &req.Host, &req.By} {
		*text = transport.FromUTF8(*text)
	}
	return req, http.StatusBadRequest, cmp.Or(schema.Validate(schema.Break{Locks: req.Locks}), schema.Validate(schema.Cancel{By: req.By}))
}

// drop cancels waiters, and returns those that still waited. It begins at the end of the queues, so that one
// command does not clear the way for the waiters of the next.
func (p *webPort) drop(ctx context.Context, waiters []api.Waiter, by string) ([]api.Waiter, error) {
	ctx, cancel := context.WithTimeout(ctx, httpWait)
	defer cancel()
	var queueNumbers []schema.QueueNumber
	for _, w := range slices.Backward(waiters) {
		queueNumbers = append(queueNumbers, schema.QueueNumber(w.Ticket))
	}
	ended := make(map[schema.QueueNumber]bool)
	for some := range slices.Chunk(queueNumbers, schema.MaxNamed) {
		res, err := p.node.Submit(ctx, schema.Cancel{QueueNumbers: some, By: by})
		switch {
		case err != nil:
			return nil, fmt.Errorf("the waiters may or may not have been cancelled: %w", err)
		case res.Code == schema.Refused:
			return nil, Refusal(res.Reason)
		}
		for _, t := range res.QueueNumbers {
			ended[t] = true
		}
	}
	return slices.DeleteFunc(waiters, func(w api.Waiter) bool { return !ended[schema.QueueNumber(w.Ticket)] }), nil
}
