package console

// This file serves the viewers whom a private HTTP port has not admitted.
//
// A browser adds no token to a navigation, so every page begins as an empty frame. Its script then
// fetches the page with the stored token, or asks for one.

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/access"
	"github.com/lockerd/lockerd/transport"
)

// IsStatic reports whether a request is for a file that is the same on every node.
func IsStatic(r *http.Request) bool {
	return r.URL.Path == "/console/style.css" || r.URL.Path == "/console/script.js"
}

// isFromProgram reports whether a program such as lockctl console has sent a request. The program has its
// own key or token, so the page offers no way to sign in.
func isFromProgram(r *http.Request) bool { return r.Header.Get(transport.ProgramHeader) != "" }

// kindOf returns the kind of page that a request asks for, or "".
func kindOf(r *http.Request) string {
	for name, k := range kinds {
		isPath := k.path == r.URL.Path || k.path == r.URL.Path+"{$}"
		if isPath && r.Method == http.MethodGet {
			return name
		}
	}
	return ""
}

// IsNavigation reports whether a request for a page has no credentials, and may get them from the page's script.
func IsNavigation(r *http.Request) bool {
	return kindOf(r) != "" && r.Header.Get("Authorization") == "" && !isFromProgram(r)
}

// WithPageWait limits how long the check of a token may take, if the request is for a page. Without a leader, a page must soon say so.
// A viewer who needs no token then gets a server's own copy of the lock table, or no locks from an agent. Other viewers
// see only a red line that the cluster is down, until there is a leader.
func WithPageWait(r *http.Request) (*http.Request, context.CancelFunc) {
	if kindOf(r) == "" {
		return r, func() {}
	}
	ctx, cancel := context.WithTimeoutCause(r.Context(), clusterWait, fmt.Errorf("no answer within %v", clusterWait))
	return r.WithContext(ctx), cancel
}

// ServeSignIn answers with the frame of a page, which shows nothing of the cluster. refusal is nil for a navigation.
// It writes nothing, and returns false, if the request is not for a page.
func ServeSignIn(w http.ResponseWriter, r *http.Request, refusal error) bool {
	kind := kindOf(r)
	if kind == "" {
		return false
	}
	p, err := newPage(kind, r.URL.RawQuery)
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return true
	}
	p.Closed, p.FromProgram = true, isFromProgram(r)
	code := http.StatusForbidden
	if refusal != nil {
		code = p.noteRefusal(refusal, http.StatusServiceUnavailable)
	}
	var b bytes.Buffer
	if templates.ExecuteTemplate(&b, "page", p) != nil {
		return false
	}
	writePage(w, r, code, b.Bytes())
	return true
}

// noteRefusal says why the viewer lacks the rights of a token, and returns the HTTP status. That is inDoubt if
// the token could not be checked. The top line is then red, which tells no more than /readyz tells everybody.
func (p *page) noteRefusal(err error, inDoubt int) (code int) {
	denied, ok := errors.AsType[*access.Denied](err)
	if !ok {
		p.Notes = append(p.Notes, "Your token counts again when the cluster answers: "+err.Error())
		p.Verdict = verdict{Red: true, Line: api.Problem{
			Text: "The cluster is down, or this node is cut off from it: no leader answers.",
			Do:   "Run lockctl status on a server. This page retries by itself.",
		}}
		return inDoubt
	}
	p.Notes = append(p.Notes, "You are not signed in: "+err.Error())
	if denied.Reason == access.BadToken {
		return http.StatusUnauthorized
	}
	return http.StatusForbidden
}
