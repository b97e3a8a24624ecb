package fsm

import "fmt"

// LatestFormat is the highest format that this release knows; it knows all lower ones too. A format
// is a version of everything that the nodes of a cluster must be able to read: log entries,
// snapshots, results and events. A new cluster uses format 1, the one of the first release. It uses
// a later format when all its nodes know that format: see [UseFormat].
//
// Format 2 adds UseFormat. Its snapshots include the number of the format.
// Format 3 adds [RevokeToken]. Its snapshots include the list of revoked tokens.
// Format 4 adds [Pause] and [Unpause]. Its snapshots include pauses and the effects of [Machine.Recover].
// Format 5 adds [Extras], Release.Exit and Entry.Unix. Its snapshots include runs.
const LatestFormat = 5

// FormatTokens is the first format in which tokens can be revoked.
const FormatTokens = 3

// FormatPauses is the first format in which grants can be paused.
const FormatPauses = 4

// FormatRuns is the first format with runs, priorities and reports of deadlocks.
const FormatRuns = 5

// UseFormat says that the cluster uses this format from now on. A server whose release does not
// know the format stops when it reads this command.
type UseFormat struct{ Format uint64 }

func (UseFormat) isCommand() {}

func (c UseFormat) validate() error {
	if c.Format < 2 || c.Format > LatestFormat { // the first format needs no command
		return fmt.Errorf("format %d is not known here", c.Format)
	}
	return nil
}

func (m *Machine) useFormat(c UseFormat) Result {
	m.format = max(m.format, c.Format)
	return Result{}
}

// Format returns the number of the format that the cluster uses.
func (m *Machine) Format() uint64 { return m.format }

// format reads the number of a format, which must be at least 2. If this release does not know
// the format, the error is [ErrNewer].
func (r *reader) format() uint64 {
	v := r.uvarint()
	switch {
	case r.err != nil:
	case v < 2:
		r.fail("format %d is not valid here: only formats from 2 on are stored", v)
	case v > LatestFormat:
		r.failNewer("the cluster uses format %d, and this release knows up to %d", v, LatestFormat)
	}
	return v
}
