package options

import (
	"strconv"
	"strings"

	"github.com/lockerd/lockerd/internal/holding/holder"
)

// The list of --success-status also applies if a signal ends the wait for the lock. With 143 in the list, SIGTERM to a
// waiting lockersh is not a failure. A lost lock and a command that cannot start are failures, whatever the list says.

// FormatStatuses returns a set as a value of --success-status, or "" if it is empty.
func FormatStatuses(set holder.Statuses) string {
	var words []string
	for status := range 256 {
		if set.Has(status) {
			words = append(words, strconv.Itoa(status))
		}
	}
	return strings.Join(words, ",")
}

// ParseStatuses reads batch.Job.Success.
func ParseStatuses(text string) (set holder.Statuses, err error) {
	var list statusList
	if text != "" {
		err = list.Set(text)
	}
	return list.set, err
}
