package db

import (
	"context"
	"crypto/tls"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/conn/keys"
)

// NewTokenFile signs a token file, and lists it through a node. It returns the file's id, and the settings of a
// client that shows the file. The cluster must have keys.
func (c *Cluster) NewTokenFile(ctx context.Context, n *Node, name string) (id string, _ *tls.Config, _ error) {
	list, err := keys.ReadFile(c.folders.key(keys.Server))
	if err != nil {
		return "", nil, err
	}
	f := api.TokenFile{Name: name, Role: keys.Client.String(), Key: list[0].ID(), Issued: time.Now(), Expires: time.Now().AddDate(1, 0, 0)}
	t, text, err := keys.SignTokenFile(list, f.Role, name, f.Expires)
	if err != nil {
		return "", nil, err
	}
	pair, err := tls.X509KeyPair(text, text)
	if err != nil {
		return "", nil, err
	}
	f.ID = t.ID.String()
	config := &tls.Config{Certificates: []tls.Certificate{pair}, InsecureSkipVerify: true} // no fault forges a node
	return f.ID, config, n.requestAt(ctx, n.socket, adminTime, "POST", "/v1/tokens", f, nil)
}

// RevokeToken revokes a token.
func (n *Node) RevokeToken(ctx context.Context, id string) error {
	return n.requestAt(ctx, n.socket, adminTime, "POST", "/v1/tokens/revoke", api.RevokeRequest{ID: id}, nil)
}
