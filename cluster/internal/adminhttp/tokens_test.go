package adminhttp

import (
	"context"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/cluster/internal/access"
	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/internal/conn/keys"
	"github.com/lockerd/lockerd/internal/conn/keys/keystest"
)

func TestRevocationEndsAStreamHoweverItsTokenIsSpelled(t *testing.T) {
	key := keys.New()
	token, err := key.Sign(keys.Reader, "ann", time.Now().Add(time.Hour))
	nodetest.Must(t, err)
	isRevoked := func(context.Context, access.TokenQuery) (bool, error) { return true, nil }
	config := access.Config{KeyFile: keystest.File(t, keys.Server, key)}
	control, err := access.New(t.Context(), config, keys.Identity{Role: keys.Server}, access.Cluster{Token: isRevoked}, hclog.NewNullLogger())
	nodetest.Must(t, err)
	text := token.Text()
	for spelling, ends := range map[string]bool{text: true, " " + text: true, `"` + text + `"`: true, "\ufeff" + text: true, "a-proxy's": false} {
		synctest.Test(t, func(t *testing.T) {
			r := httptest.NewRequest(http.MethodGet, "/v1/events", nil)
			r.RemoteAddr = "127.0.0.1:1"
			r.Header.Set("Authorization", "Bearer "+spelling)
			r, stop := (&webPort{access: control}).whileValid(r)
			defer stop()
			time.Sleep(2 * access.RecheckEvery)
			if cause := context.Cause(r.Context()); access.IsDenied(cause) != ends {
				t.Errorf("%.12q: the stream's end is %v, want an end: %v", spelling, cause, ends)
			}
		})
	}
}
