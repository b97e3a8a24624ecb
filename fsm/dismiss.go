package fsm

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
func (m *Machine) Mutes() []Mute { return m.results.Mutes() }

// Mutes returns the mutes. Some may have run out. The caller must not change the list.
func (rs *results) Mutes() []Mute { return rs.mutes }

// dismissal collects the outcome of a Dismiss.
type dismissal struct {
	schema.Dismiss
	changed  []string // locks, in no order, and maybe repeated
	failures uint64
	overdue  int
	stranger string // see Result.Owner
}

// selects is Has, and also notes a user whose trouble stays.
func (d *dismissal) selects(lock, user string, inTrouble bool) bool {
	selected := d.Has(lock, user)
	if !selected && inTrouble && d.HasLock(lock) {
		d.stranger = max(d.stranger, user)
	}
	return selected
}

func (m *Machine) dismissJobs(c schema.Dismiss) schema.Result {
	if m.format < schema.FormatResults {
		return refused(schema.ErrFormat.Error())
	}
	if c.Stated && m.results.selectsProven(c.Selection) {
		return refused("a selected job has proven its user, and you have only stated that name; prove your name: ask the node of your own host, or use a token, or a certificate from your site's CA")
	}
	d := &dismissal{Dismiss: c}
	refusal := m.jobClerk().replaceMutes(d)
	if refusal != "" {
		return refused(refusal)
	}
	m.runClerk().excuseSchedules(d)
	m.jobClerk().dismissResults(d)
	slices.Sort(d.changed)
	d.changed = slices.Compact(d.changed)
	if len(d.changed) > 0 || c.For != 0 {
		m.notes = append(m.notes, schema.Note{Action: "dismiss", By: c.By, Lock: c.Lock, Prefix: c.Prefix, Text: d.describe()}.Shortened())
	}
	var locks names
	locks.add(d.changed...)
	return schema.Result{Place: len(d.changed), Locks: locks.list, Owner: d.stranger}
}

// describe returns the text of the note about the dismissal.
func (d *dismissal) describe() string {
	text := fmt.Sprintf("failures %d, overdue %d", d.failures, d.overdue)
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

// replaceMutes ends the mutes that a dismissal covers, and adds its own. If there is no room, it changes no mute.
func (k *jobClerk) replaceMutes(d *dismissal) (refusal string) {
	var kept []Mute
	var users share.Counts
	for _, v := range k.results.mutes {
		wider := v.Prefix && !d.Prefix
		within := d.Has(v.Lock, v.User) && d.HasName(v.Job) && !wider
		switch {
		case v.Until <= k.unix:
		case !within:
			kept = append(kept, v)
			users.Add(v.User, 1)
		case v.Prefix:
			d.changed = append(d.changed, v.Lock+"*")
		default:
			d.changed = append(d.changed, v.Lock)
		}
	}
	if d.For != 0 && !users.Fits(d.User, 1, schema.MaxMutes) {
		return "too many names are silenced: use a prefix, or end some silences with lockctl dismiss NAME"
	}
	if d.For != 0 {
		kept = append(kept, Mute{d.Selection, d.By, k.unix + d.For})
	}
	k.results.mutes = kept
	return ""
}

// excuseSchedules makes the time of the selected schedules count from their last runs, whatever their results.
// After a mute, it counts from the mute's end.
func (k *runClerk) excuseSchedules(d *dismissal) {
	for _, old := range k.histories.unsorted() {
		if old.last == nil || !d.HasLock(old.name) {
			continue
		}
		if d.Job != "" && !slices.ContainsFunc(k.results.of(old.name), func(j *JobResult) bool { return j.Scheduled() && j.Name == d.Job }) {
			continue
		}
		h, s := *old, k.scheduleOf(old, k.unix)
		overdue := s.IsOverdue(k.unix)
		selected := d.selects(h.name, s.User, overdue)
		if !selected {
			continue
		}
		if h.excused != schema.UntilNextRun {
			h.excused = max(min(h.excused, k.unix), min(s.Ended, k.horizon(k.unix)))
		}
		switch {
		case d.Retired:
			h.excused = schema.UntilNextRun
		case d.For != 0 && h.excused != schema.UntilNextRun:
			h.excused = k.unix + d.For
		case k.scheduleOf(&h, k.unix).IsOverdue(k.unix):
			h.excused = schema.UntilNextRun
		}
		k.histories.put(h)
		if overdue {
			d.overdue, d.changed = d.overdue+1, append(d.changed, h.name)
		}
	}
}

// isMistyped reports whether the program has never succeeded, and was not found or not executable at its last run.
// After a Dismiss, nobody expects its successes.
func (j *JobResult) isMistyped() bool {
	return j.Success == nil && lacksProgram(j.Last.Exit)
}

// lacksProgram reports whether the status says that the command was not found or not executable.
func lacksProgram(e schema.Exit) bool {
	const notExecutable, notFound = 126, 127
	status, _ := e.Status()
	return status == notExecutable || status == notFound
}

// dismissResults closes the open failures of the selected jobs.
func (k *jobClerk) dismissResults(d *dismissal) {
	rs := k.results
	var dismissed []schema.JobID
	for _, old := range k.results.all() {
		if !d.HasName(old.Name) {
			continue
		}
		failing, retires := old.Failure != nil, d.Retired && !old.Retired
		expectedInVain := old.Expected && old.isMistyped()
		changes := failing || retires || expectedInVain
		selected := d.selects(old.Lock, old.User, failing)
		if !selected || !changes {
			continue
		}
		j := *old
		d.failures, d.changed = d.failures+j.Failures, append(d.changed, j.Lock)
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
			selected = d.selects(f.Prefix, f.User, true)
		}
		if selected {
			d.failures, d.changed = d.failures+f.Failures, append(d.changed, f.Prefix+"*")
		} else {
			kept = append(kept, f)
		}
	}
	rs.forgotten = kept
}
