package schema

import "github.com/lockerd/lockerd/fsm/internal/wire"

var (
	// ErrNewer is returned for data that a later release has written.
	ErrNewer = wire.ErrNewer
	// ErrCorrupt is returned for bytes that no release writes.
	ErrCorrupt = wire.ErrCorrupt
)
