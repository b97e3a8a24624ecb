package account

import "github.com/lockerd/lockerd/internal/rules/ident"

// OfOwner is [ident.UserOf].
func OfOwner(owner string) string { return ident.UserOf(owner) }

// LoginHeader is the HTTP header in which a client states its [Login]. With it, a caller whose user is not proven
// may break and cancel the holds and waiters that have stated the same name.
const LoginHeader = "Lockerd-Login"
