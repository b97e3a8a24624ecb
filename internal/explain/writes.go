package explain

import (
	"strings"

	"github.com/lockerd/lockerd/internal/warning"
)

const (
	writesTo   = warning.WritesPinText
	lateWrites = warning.LateWritesText
)

// WritesTo names the cause of a pin, for a job that writes to the network file system at this mount point.
func WritesTo(mount string) string { return writesTo + mount }

// MountOfPin is the inverse of [WritesTo]. It returns "" for any other cause of a pin.
func MountOfPin(cause string) string {
	mount, found := strings.CutPrefix(cause, writesTo)
	if !found {
		return ""
	}
	return mount
}

// LateWrites is the warning of such a job if its lock can move all the same. It follows all other warnings.
func LateWrites(mount string) string {
	return lateWrites + mount + " can damage the next holder's files, if this host is cut off and returns after the lock has moved"
}

// pendingWrites explains the pin of [WritesTo], and the ways out.
func pendingWrites(host string) string {
	return "no pause stops pending writes, so the lock does not fail over; if the host fails, reboot it, or switch it off and have an administrator run " +
		ForgetCommand(host) + "; a job with --failover on its command line accepts the risk instead"
}
