package explain

import (
	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/rules/fact"
	"github.com/lockerd/lockerd/internal/rules/warning"
)

const (
	writesTo   = fact.WritesPinText
	lateWrites = warning.LateWritesText
)

// KeptByWrites is the KeptBy of a hold whose flush takes long.
const KeptByWrites = fact.KeptByWritesText

// KeptByHostsWrites is the KeptBy of a killed job whose node cannot sync its file systems alone.
const KeptByHostsWrites = KeptByWrites + ", which may be those of any job on its host"

// AwaitsWrites reports whether only a file server keeps a hold.
func AwaitsWrites(h api.Hold) bool { return keptFor(h) == fact.KeptWrites }

// WritesTo names the cause of a pin, for a job that writes to this path on a network file system.
func WritesTo(path string) string { return writesTo + path }

// NamelessPin returns the cause of a pin without its path or program.
func NamelessPin(h api.Hold) string {
	if Facts(h).Pin == fact.PinWrites {
		return WritesTo(fact.UnknownPath)
	}
	return ""
}

// LateWrites is the warning of such a job if its lock can move all the same. It follows all other warnings.
func LateWrites(path string) string {
	return lateWrites + path + " can damage the next holder's files, if this host is cut off and returns after the lock has moved"
}
