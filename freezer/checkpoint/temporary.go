package checkpoint

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// temporary lists directories that are cleaned up automatically: by programs such as
// systemd-tmpfiles(8), or at the next boot.
var temporary = []string{"/tmp/", "/var/tmp/", "/dev/shm/"}

// adviceNames is the largest number of files that Advice names.
const adviceNames = 3

// Advice says what to do so that the job can be restarted from its checkpoint later. It names
// the files in temporary directories that the job had open. It is empty if there are none.
func (m *Manifest) Advice() string {
	var names []string
	for _, f := range m.Files {
		if f.Modified.IsZero() { // the file was already deleted, so the checkpoint has its content
			continue
		}
		if slices.ContainsFunc(temporary, func(dir string) bool { return strings.HasPrefix(f.Path, dir) }) {
			names = append(names, strings.Trim(strconv.QuoteToGraphic(f.Path), `"`))
		}
	}
	if len(names) == 0 {
		return ""
	}
	text := strings.Join(names[:min(len(names), adviceNames)], ", ")
	if more := len(names) - adviceNames; more > 0 {
		text += fmt.Sprintf(" and %d more", more)
	}
	return fmt.Sprintf("a restart needs %s: keep them from being cleaned up, or have the job use another directory, for example by setting TMPDIR", text)
}
