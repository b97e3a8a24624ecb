package health

import (
	"fmt"
	"slices"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/conn/keys"
	"github.com/lockerd/lockerd/transport"
)

const (
	// FileInUse is how long a token file counts as in use. It covers a monthly job.
	FileInUse = 32 * 24 * time.Hour

	// replaceAhead is the longest time before its expiry at which a token file is due.
	replaceAhead = 14 * 24 * time.Hour

	// A file with a shorter life than briefLife was made to expire, as for a guest or one pipeline.
	briefLife = 7 * 24 * time.Hour
)

// TokenFiles is what the checks need to know of token files. An agent has the zero value.
type TokenFiles struct {
	Valid []schema.ListToken
	Keys  []string             // the ids of this node's keys, the newest last
	Used  map[string]time.Time // the latest use of each file in use, by its id; needed only if a file [IsDue]
}

func lifeOf(t schema.ListToken) time.Duration {
	return expiryOf(t).Sub(time.Unix(int64(t.Issued), 0))
}

func expiryOf(t schema.ListToken) time.Time { return time.Unix(int64(t.Expires), 0).UTC() }

// IsDue reports whether a token file is near its expiry: in the last quarter of its life, and within replaceAhead.
func IsDue(t schema.ListToken, now time.Time) bool {
	return expiryOf(t).Sub(now) < min(replaceAhead, lifeOf(t)/4)
}

// checkTokenFiles names the files that their expiry or a rotation is about to end.
// Only the expiry of a file in use is a warning, and only if its life is at least briefLife. The running servers may
// not know of every use.
func (f *Facts) checkTokenFiles(p *findings) {
	files, severity := f.TokenFiles, api.Notice
	var due, old []string
	for _, t := range files.Valid {
		if len(files.Keys) > 1 && slices.Contains(files.Keys[:len(files.Keys)-1], t.Key) {
			old = append(old, fmt.Sprintf("%s (%v)", transport.Excerpt(t.Name), keys.TokenID(t.ID)))
		}
		if !IsDue(t, f.Now) || files.Used[keys.TokenID(t.ID).String()].IsZero() {
			continue
		}
		due = append(due, fmt.Sprintf("%s (%v, until %s)", transport.Excerpt(t.Name), keys.TokenID(t.ID), expiryOf(t).Format(time.RFC3339)))
		if lifeOf(t) >= briefLife {
			severity = api.Warning
		}
	}
	if len(due) > 0 {
		p.add(severity, "tokens", "give their users new files with lockctl token create, and then revoke the old ones", "these token files are in use, and expire soon: %s", listed(due))
	}
	if len(old) > 0 {
		p.add(api.Notice, "tokens", "replace them before you remove the old key; lockctl token list shows the key of each", "these token files will end with the old key: %s", listed(old))
	}
}
