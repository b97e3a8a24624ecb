package access

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/conn/keys"
	"github.com/lockerd/lockerd/transport"
)

// maxIssueSkew is how far the date of a new token file may be from the node's clock. The table drops expired files by
// that date, so one wrong clock must not be enough to end all files.
const maxIssueSkew = time.Hour

// AddTokenFile lists a token file in the table. The error is an api.Refusal if the file could not work.
func (a *Control) AddTokenFile(ctx context.Context, id keys.TokenID, f api.TokenFile) error {
	switch now := time.Now(); {
	case a.cfg.TLSCA != "":
		return api.Refusal("this cluster uses the certificates of your own authority, and accepts no token files: issue a certificate there")
	case !slices.Contains(a.KeyIDs(), f.Key):
		return api.Refusal(fmt.Sprintf("the file is signed with the key %q, which this node does not have: see lockctl members", transport.Excerpt(f.Key)))
	case now.Sub(f.Issued).Abs() > maxIssueSkew:
		return api.Refusal(fmt.Sprintf("the file is dated %s, and this node's clock shows %s: correct the wrong clock", f.Issued.UTC().Format(time.RFC3339), now.UTC().Format(time.RFC3339)))
	}
	res, err := a.cluster.Submit(ctx, schema.ListToken{
		ID: uint64(id), Name: f.Name, Role: f.Role, Key: f.Key, Issued: uint64(f.Issued.Unix()), Expires: uint64(f.Expires.Unix()),
	})
	if err == nil && res.Code == schema.Refused {
		return api.Refusal(res.Reason)
	}
	return err
}

// TokenFiles returns all listed token files.
func (a *Control) TokenFiles(ctx context.Context) ([]api.TokenFile, error) {
	if a.cluster.TokenFiles == nil {
		return nil, errors.ErrUnsupported
	}
	return a.cluster.TokenFiles(ctx, 0)
}
