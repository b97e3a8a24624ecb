package explain

import (
	"fmt"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
)

// Lag says how far a server is behind the leader's log, or "-" if that is not known.
func Lag(l *api.Lag) string {
	if l == nil {
		return "-"
	}
	text := (time.Duration(l.MS) * time.Millisecond).Round(time.Second).String()
	switch {
	case l.Entries == 1:
		text += ", 1 entry"
	case l.Entries > 1:
		text += fmt.Sprintf(", %d entries", l.Entries)
	}
	if l.Snapshot {
		text += ", gets a snapshot"
	}
	return text
}
