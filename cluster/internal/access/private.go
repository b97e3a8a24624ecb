package access

import "github.com/lockerd/lockerd/internal/conn/keys"

// HTTPIsPrivate reports whether MayRead can return an error.
func (a *Control) HTTPIsPrivate() bool { return a.cfg.HTTPPrivate }

// IsStranger reports whether the caller is on another host or behind a proxy, and has no key, certificate or token.
func (c Caller) IsStranger() bool { return c.Role == keys.None.String() && !c.onLoopback() }

// MayRead returns an error if Config.HTTPPrivate keeps the caller out of the HTTP port.
//
// Such a caller gets status 403 and an empty frame for a page of the console. Each page of a signed-in user begins
// so, and the audit log leaves these requests out. It has every refused token, and every refused request to the API.
func (a *Control) MayRead(c Caller, what string) error {
	if a.cfg.HTTPPrivate && c.IsStranger() {
		return a.Refuse(c, Plaintext, what, "this node runs with --http-private, so other hosts need a key or a token; for the console, sign in over HTTPS, or use an SSH tunnel")
	}
	return nil
}
