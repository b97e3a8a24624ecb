package adminhttp

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/host/account"
	"github.com/lockerd/lockerd/transport"
)

// dismiss answers POST /v1/dismiss.
func (p *webPort) dismiss(w http.ResponseWriter, r *http.Request) {
	who, ok := p.caller(w, r)
	if !ok {
		return
	}
	var req api.DismissRequest
	code, err := readJSON(r, &req)
	if err != nil {
		fail(w, code, err)
		return
	}
	jobs := schema.Selection{Lock: transport.FromUTF8(req.Lock), Prefix: req.Prefix, User: transport.FromUTF8(req.User), Job: transport.FromUTF8(req.Job)}
	who, user, err := p.access.MayDismiss(who, transport.FromUTF8(req.By), jobs)
	if failDenied(w, err) {
		return
	}
	jobs.User = user
	c := schema.Dismiss{
		Selection: jobs,
		By:        who.Actor(), For: schema.Millis(max(req.For, 0)), Retired: req.Retired, Stated: !p.access.TrustsName(who),
	}
	c.Failures, err = readFailureIDs(req.Failures)
	if req.For < 0 {
		err = errors.New("for_ms is negative")
	}
	err = cmp.Or(err, schema.Validate(c))
	if err != nil {
		fail(w, http.StatusBadRequest, err)
		return
	}
	ctx, cancel := context.WithTimeoutCause(r.Context(), httpWait, fmt.Errorf("no answer within %v", httpWait))
	defer cancel()
	res, err := p.node.Submit(ctx, c)
	p.log.Info("dismiss", "lock", transport.Excerpt(c.Lock), "prefix", c.Prefix, "user", transport.Excerpt(user), "locks", res.Place,
		"who", who.String(), "from", who.From, "error", err)
	switch {
	case err != nil:
		failAdmin(w, fmt.Errorf("the failures may or may not have been dismissed: %w", err))
	case res.Code == schema.Refused:
		failAdmin(w, Refusal(res.Reason))
	default:
		isHidden := func(lock string) bool { return user != account.AsWord(who.User) && !p.access.Sees(who, []string{lock}) }
		shown := slices.DeleteFunc(slices.Clone(res.Locks), isHidden)
		a := api.DismissAnswer{Count: res.Place, Locks: append([]string{}, transport.ListToUTF8(shown)...), User: transport.ToUTF8(user)}
		if !p.access.HidesLocks() || who.IsAdmin() {
			a.OtherUser = transport.ToUTF8(res.Owner)
		}
		answer(w, http.StatusOK, a)
	}
}

// readFailureIDs reads api.DismissRequest.Failures.
func readFailureIDs(list string) (ids []uint64, _ error) {
	if list == "" {
		return nil, nil
	}
	for text := range strings.SplitSeq(list, ",") {
		id, err := strconv.ParseUint(text, 16, 64)
		if err != nil {
			return nil, fmt.Errorf(`"failures" has %q: give the ids of open failures from GET /v1/jobs, with commas between them`, transport.Excerpt(text))
		}
		ids = append(ids, id)
	}
	return ids, nil
}
