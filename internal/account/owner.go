package account

import "github.com/lockerd/lockerd/internal/ident"

// OfOwner is [ident.UserOf].
func OfOwner(owner string) string { return ident.UserOf(owner) }
