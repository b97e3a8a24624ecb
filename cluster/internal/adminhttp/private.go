package adminhttp

import (
	"cmp"
	"errors"
	"net/http"

	"github.com/lockerd/lockerd/cluster/internal/access"
	"github.com/lockerd/lockerd/cluster/internal/console"
)

// isProbe reports whether a request is for the health or the metrics, which are open to everybody.
func isProbe(r *http.Request) bool {
	return r.URL.Path == "/healthz" || r.URL.Path == "/readyz" || r.URL.Path == "/metrics"
}

// admit enforces lockerd --http-private, and refuses a caller whose access has lapsed. If it returns false, it has answered
// the request. It checks a plain token only if the connection proves too little, because that check needs a leader.
func (p *webPort) admit(w http.ResponseWriter, r *http.Request) bool {
	if isProbe(r) || console.IsStatic(r) {
		return true
	}
	needsProof, canLapse := p.access.HTTPIsPrivate() && connected(r).IsStranger(), mayLapse(r)
	if !needsProof && !canLapse {
		return true
	}
	var err error
	if canLapse || !console.IsNavigation(r) { // which is no refusal for the audit log, because each page of a signed-in user begins so
		err = p.checkReader(r)
		if err == nil || !needsProof && !access.IsDenied(err) {
			return true
		}
	}
	if !console.ServeSignIn(w, r, err) {
		failNode(w, cmp.Or(err, errNoFrame))
	}
	return false
}

var errNoFrame = errors.New("cannot render the page")

func (p *webPort) checkReader(r *http.Request) error {
	r, cancel := console.WithPageWait(r)
	defer cancel()
	c, err := p.identify(r)
	if err != nil {
		return err
	}
	return p.access.MayRead(c, describe(r))
}
