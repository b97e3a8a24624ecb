package adminhttp

import (
	"net/http"

	"github.com/lockerd/lockerd/cluster/internal/console"
)

// isProbe reports whether a request is for the health or the metrics, which are open to everybody.
func isProbe(r *http.Request) bool {
	return r.URL.Path == "/healthz" || r.URL.Path == "/readyz" || r.URL.Path == "/metrics"
}

// checkPrivate enforces lockerd --http-private. It checks a token only if the connection proves too
// little, because that check needs a leader.
func (p *webPort) checkPrivate(r *http.Request) error {
	if !p.access.HTTPIsPrivate() || isProbe(r) || console.IsStatic(r) || !connected(r).IsStranger() {
		return nil
	}
	c, err := p.identify(r)
	if err != nil {
		return err
	}
	return p.access.MayRead(c, describe(r))
}
