package consoleproxy

// This file checks lockctl's token before a browser depends on it.

import (
	"context"
	"encoding/json"
	"io"
	"net/http"

	"github.com/lockerd/lockerd/cluster/api"
)

// TokenRefusal returns why the node refuses the token, or "". A node that cannot check it refuses
// nothing, because people need the console most when the cluster has no leader.
func TokenRefusal(ctx context.Context, node http.RoundTripper) string {
	r, _ := http.NewRequestWithContext(ctx, http.MethodGet, "/console/outcome", nil) // the address is valid
	answer, err := node.RoundTrip(r)
	if err != nil {
		return ""
	}
	defer answer.Body.Close()
	if answer.StatusCode != http.StatusUnauthorized {
		return ""
	}
	refusal := api.Failure{Error: "the token is refused"}
	_ = json.NewDecoder(io.LimitReader(answer.Body, 4096)).Decode(&refusal) // the text above remains
	return refusal.Error
}
