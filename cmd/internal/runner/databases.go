package runner

import (
	"fmt"
	"slices"
	"strings"

	"github.com/lockerd/lockerd/freezer/checkpoint"
	"github.com/lockerd/lockerd/internal/rules/warning"
)

// maxNamedFiles is how many files a message names.
const maxNamedFiles = 3

// databases follows the files whose next change makes the job's checkpoint useless: see checkpoint.Fingerprint.
//
// lockctl why names these files from the first checkpoint on, and lockctl jobs --check does not report them as a
// problem.
type databases struct {
	last []checkpoint.Fingerprint
	told bool // the log has the warning
}

// update takes the fingerprints of a new checkpoint. It returns the warning for the hold, and the first
// time also a line for the log. Files that are empty, that the job only reads, or that are as at the previous
// checkpoint cause no warning: most of them are plain lock files.
func (d *databases) update(now []checkpoint.Fingerprint) (news, text string) {
	var names []string
	for _, f := range now {
		if f.Written && f.Size > 0 && !slices.Contains(d.last, f) {
			names = append(names, quote(f.Path))
		}
	}
	d.last = now
	if len(names) == 0 {
		return "", ""
	}
	list := strings.Join(names[:min(len(names), maxNamedFiles)], ", ")
	if more := len(names) - maxNamedFiles; more > 0 {
		list += fmt.Sprintf(" and %d more", more)
	}
	text = warning.CaveatText + "these files are unchanged since its last checkpoint, because it has locked or mapped them: " + list
	if !d.told {
		news, d.told = text+"; a move with a last checkpoint works", true
	}
	return news, text
}
