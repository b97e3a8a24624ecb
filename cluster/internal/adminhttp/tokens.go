package adminhttp

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/access"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/conn/keys"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
)

// tokenFiles answers GET /v1/tokens.
func (p *webPort) tokenFiles(w http.ResponseWriter, r *http.Request) {
	if _, ok := p.admin(w, r); !ok {
		return
	}
	ctx, cancel := context.WithTimeout(r.Context(), httpWait)
	defer cancel()
	files, err := p.access.TokenFiles(ctx)
	if err == nil {
		err = p.markRemovedKeys(ctx, files)
	}
	if err != nil {
		failNode(w, err)
		return
	}
	slices.SortStableFunc(files, func(a, b api.TokenFile) int { return cmp.Or(cmp.Compare(a.Name, b.Name), a.Expires.Compare(b.Expires)) })
	all := p.node.KeyUsers(ctx)
	all.Files = files
	answer(w, http.StatusOK, all)
}

// markRemovedKeys corrects the state of the files that a rotation has ended. The table knows no keys. A file stays
// valid while any member has its key, because that member still accepts it.
func (p *webPort) markRemovedKeys(ctx context.Context, files []api.TokenFile) error {
	known := p.access.KeyIDs()
	lacksKey := func(f api.TokenFile) bool { return f.State == api.TokenValid && !slices.Contains(known, f.Key) }
	if !slices.ContainsFunc(files, lacksKey) {
		return nil
	}
	members, err := p.node.Members(ctx)
	if err != nil {
		return err
	}
	for _, m := range members {
		known = append(known, m.Keys...)
	}
	slices.Sort(known)
	known = slices.Compact(known)
	for i, f := range files {
		if lacksKey(f) {
			files[i].State = api.TokenKeyRemoved
		}
	}
	return nil
}

// addTokenFile answers POST /v1/tokens.
func (p *webPort) addTokenFile(w http.ResponseWriter, r *http.Request) {
	var f api.TokenFile
	who, ok := p.readAdminRequest(w, r, &f)
	if !ok {
		return
	}
	id, err := keys.ParseTokenID(f.ID)
	if err = cmp.Or(err, keys.CheckBearer(f.Role, f.Name)); err != nil {
		fail(w, http.StatusBadRequest, forLog(err))
		return
	}
	ctx, cancel := context.WithTimeoutCause(r.Context(), httpWait, fmt.Errorf("no answer within %v", httpWait))
	defer cancel()
	err = p.access.AddTokenFile(ctx, id, f)
	p.log.Info("token file", "token", id.String(), "name", f.Name, "role", f.Role, "until", f.Expires, "who", who.String(), "from", who.From, "error", err)
	if err != nil {
		failAdmin(w, err)
		return
	}
	p.note(who, schema.Note{Action: "token", Text: fmt.Sprintf("token %v for %s as %s", id, f.Name, f.Role)})
	f.State = ""
	answer(w, http.StatusOK, f)
}

// revoke answers POST /v1/tokens/revoke.
func (p *webPort) revoke(w http.ResponseWriter, r *http.Request) {
	var req api.RevokeRequest
	who, ok := p.readAdminRequest(w, r, &req)
	if !ok {
		return
	}
	id, err := keys.ParseTokenID(req.ID)
	if err != nil {
		fail(w, http.StatusBadRequest, err)
		return
	}
	ctx, cancel := context.WithTimeoutCause(r.Context(), httpWait, fmt.Errorf("no answer within %v", httpWait))
	defer cancel()
	err = p.access.Revoke(ctx, id)
	p.log.Info("revoke", "token", id.String(), "who", who.String(), "from", who.From, "error", err)
	if err != nil {
		failAdmin(w, err)
		return
	}
	p.note(who, schema.Note{Action: "revoke", Text: "token " + id.String()})
	answer(w, http.StatusOK, api.RevokeRequest{ID: id.String()})
}

// whileValid ends the context of a request when its token expires or is revoked, with the refusal as the cause.
// So it ends every kind of stream, and every wait. Doubt ends none.
func (p *webPort) whileValid(r *http.Request) (_ *http.Request, stop func()) {
	token, _ := bearerToken(r)
	_, notOurs := keys.ParseToken(token) // it may be for a proxy
	if notOurs != nil && !mayLapse(r) {
		return r, func() {}
	}
	ctx, cancel := context.WithCancelCause(r.Context())
	check, done := r.Clone(ctx), make(chan struct{})
	go func() {
		defer close(done)
		for ctxtime.Sleep(ctx, access.RecheckEvery) == nil {
			if _, err := p.identify(check); access.IsDenied(err) {
				cancel(err)
			}
		}
	}()
	return r.WithContext(ctx), func() {
		cancel(nil)
		<-done
	}
}

// whyEnded returns the last line for a stream whose context has ended.
func whyEnded(r *http.Request) error {
	if cause := context.Cause(r.Context()); access.IsDenied(cause) {
		return cause
	}
	return errors.New(clientClosed)
}
