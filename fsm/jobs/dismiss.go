package jobs

import (
	"fmt"
	"slices"

	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/share"
)

// Mute says that nobody wants to be told of the trouble of some jobs until a Unix time. The table still
// remembers their failures.
type Mute struct {
	schema.Selection
	By    string
	Until schema.Millis
}

// Mutes returns the mutes. Some may have run out. The caller must not change the list.
func (rs *Book) Mutes() []Mute { return rs.mutes }

// Dismissal collects the outcome of a Dismiss.
type Dismissal struct {
	schema.Dismiss
	Changed  []string // locks, in no order, and maybe repeated
	failures uint64
	Overdue  int
	Stranger string // see schema.Result.Owner
}

// Selects is Has, and also notes a user whose trouble stays.
func (d *Dismissal) Selects(lock, user string, inTrouble bool) bool {
	selected := d.Has(lock, user)
	if !selected && inTrouble && d.HasLock(lock) {
		d.Stranger = max(d.Stranger, user)
	}
	return selected
}

// Describe returns the text of the note about the dismissal.
func (d *Dismissal) Describe() string {
	text := fmt.Sprintf("failures %d, overdue %d", d.failures, d.Overdue)
	if d.User != "" {
		text += ", user " + d.User
	}
	if d.Job != "" {
		text += ", job " + d.Job
	}
	if d.For != 0 {
		text += fmt.Sprintf(", for %dh%02dm%02ds", d.For/3_600_000, d.For/60_000%60, d.For/1000%60)
	}
	if d.Retired {
		text += ", retired"
	}
	return text
}

// ReplaceMutes ends the mutes that a dismissal covers, and adds its own. If there is no room, it changes no mute.
func (k *Txn) ReplaceMutes(d *Dismissal) (refusal string) {
	var kept []Mute
	var users share.Counts
	for _, v := range k.results.mutes {
		wider := v.Prefix && !d.Prefix
		within := d.Has(v.Lock, v.User) && d.HasName(v.Job) && !wider
		switch {
		case v.Until <= k.Unix:
		case !within:
			kept = append(kept, v)
			users.Add(v.User, 1)
		case v.Prefix:
			d.Changed = append(d.Changed, v.Lock+"*")
		default:
			d.Changed = append(d.Changed, v.Lock)
		}
	}
	if d.For != 0 && !users.Fits(d.User, 1, schema.MaxMutes) {
		return "too many names are silenced: use a prefix, or end some silences with lockctl dismiss NAME"
	}
	if d.For != 0 {
		kept = append(kept, Mute{d.Selection, d.By, k.Unix + d.For})
	}
	k.results.mutes = kept
	return ""
}

// isMistyped reports whether the program has never succeeded, and was not found or not executable at its last run.
// After a Dismiss, nobody expects its successes.
func (j *Result) isMistyped() bool {
	return j.Success == nil && lacksProgram(j.Last.Exit)
}

// lacksProgram reports whether the status says that the command was not found or not executable.
func lacksProgram(e schema.Exit) bool {
	const notExecutable, notFound = 126, 127
	status, _ := e.Status()
	return status == notExecutable || status == notFound
}

// Dismiss closes the open failures of the selected jobs.
func (k *Txn) Dismiss(d *Dismissal) {
	rs := k.results
	var dismissed []schema.JobID
	for _, old := range k.results.All() {
		if !d.HasName(old.Name) {
			continue
		}
		failing, retires := old.Failure != nil, d.Retired && !old.Retired
		expectedInVain := old.Expected && old.isMistyped()
		changes := failing || retires || expectedInVain
		selected := d.Selects(old.Lock, old.User, failing)
		if !selected || !changes {
			continue
		}
		j := *old
		d.failures, d.Changed = d.failures+j.Failures, append(d.Changed, j.Lock)
		dismissed = append(dismissed, j.JobID)
		j.Expected = j.Expected && !j.isMistyped()
		j.Retired = j.Retired || d.Retired
		rs.put(j)
	}
	slices.SortFunc(dismissed, schema.JobID.Compare) // a ledger keeps the order of the closed failures
	for _, id := range dismissed {
		k.closeFailures(id, remedy{kind: byDismissal})
	}
	var kept []Forgotten
	for _, f := range rs.forgotten {
		selected := false
		if d.Prefix && d.Job == "" {
			selected = d.Selects(f.Prefix, f.User, true)
		}
		if selected {
			d.failures, d.Changed = d.failures+f.Failures, append(d.Changed, f.Prefix+"*")
		} else {
			kept = append(kept, f)
		}
	}
	rs.forgotten = kept
}
