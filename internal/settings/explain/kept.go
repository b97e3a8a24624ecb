package explain

import (
	"fmt"
	"strings"

	"github.com/lockerd/lockerd/cluster/api"
)

// kept says for whom a free lock, or idle slots of a pool, are kept.
func kept(k api.Kept, pool bool) string {
	what, reason := "it is", "also needs another lock"
	switch {
	case pool && k.Slots == 1:
		what = "1 idle slot is"
	case pool:
		what = fmt.Sprintf("%d idle slots are", k.Slots)
	}
	switch {
	case k.Needs > 0:
		reason = fmt.Sprint("needs ", k.Needs)
	case k.Count > 0:
		reason = "allows only " + SlotCount(k.Count) + " in use"
	case len(k.Also) > 0:
		names := make([]string, len(k.Also))
		for i, name := range k.Also {
			names[i] = Name(name)
		}
		reason = "also needs " + strings.Join(names, ", ")
	}
	if k.Deferred {
		return fmt.Sprintf("%s kept for %s, which %s, unless a job that is not deferred asks", what, Name(k.Owner), reason)
	}
	return fmt.Sprintf("%s kept for %s at place %d, which %s", what, Name(k.Owner), k.Place, reason)
}
