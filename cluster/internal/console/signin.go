package console

import (
	"bytes"
	"errors"
	"net/http"
	"strings"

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

// ServeSignIn answers a viewer who may not read the HTTP port with an empty page, on which the viewer
// can sign in. It writes nothing, and returns false, if the request is not for the console.
func ServeSignIn(w http.ResponseWriter, r *http.Request, refusal error) bool {
	if r.URL.Path != "/" && !strings.HasPrefix(r.URL.Path, "/console/") {
		return false
	}
	// With a map, the template leaves out every part whose data is missing.
	empty := map[string]any{"Kind": "overview", "FromProgram": isFromProgram(r), "Notes": []string{"You are not signed in: " + refusal.Error()}}
	var b bytes.Buffer
	if templates.ExecuteTemplate(&b, "page", empty) != nil {
		return false
	}
	code := http.StatusForbidden
	if denied, ok := errors.AsType[*access.Denied](refusal); !ok {
		code = http.StatusServiceUnavailable
	} else if denied.Reason == access.BadToken {
		code = http.StatusUnauthorized
	}
	writePage(w, r, code, b.Bytes())
	return true
}
