package jobs

import (
	"fmt"
	"hash/fnv"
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

	listed []schema.JobID // the jobs of Failures
}

// FailureID names the open failures of a job, which must have some, among those of its lock. It changes when the job fails again.
// Everybody who may list the lock sees it, so it depends neither on the arguments of the command nor on the id of the request.
func (j *Result) FailureID() uint64 {
	r, sum := j.Failure, fnv.New64a()
	fmt.Fprintf(sum, "%q %q %q %d %d %d %d", j.User, j.Name, r.Owner, r.Fence, r.Ended, r.Waited, j.Failures)
	return sum.Sum64()
}

// BeginDismissal finds the listed failures, or else replaces the mutes. After a refusal, nothing has changed.
func (k *Txn) BeginDismissal(d *Dismissal) (refusal string) {
	if len(d.Failures) == 0 {
		return k.replaceMutes(d)
	}
	var open []uint64
	for _, j := range k.results.Of(d.Lock) {
		if j.Failure != nil && d.Has(j.Lock, j.User) && d.HasName(j.Name) && slices.Contains(d.Failures, j.FailureID()) {
			open, d.listed = append(open, j.FailureID()), append(d.listed, j.JobID)
		}
	}
	if slices.ContainsFunc(d.Failures, func(id uint64) bool { return !slices.Contains(open, id) }) {
		return "nothing was dismissed, because one of these jobs has failed again, has no open failure any more, or is not yours: look at the failures again"
	}
	return ""
}

// HasJob reports whether the dismissal concerns a result of a selected user and lock. A listed failure includes the summary of its job.
func (d *Dismissal) HasJob(j *Result) bool {
	isListed := func(id schema.JobID) bool { return id == j.JobID || id.Summary() == j.JobID }
	return d.HasName(j.Name) && (len(d.Failures) == 0 || slices.ContainsFunc(d.listed, isListed))
}

// IsForAllJobs reports whether the dismissal concerns every job of its users and locks.
func (d *Dismissal) IsForAllJobs() bool { return d.Job == "" && len(d.Failures) == 0 }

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

// replaceMutes ends the mutes that a dismissal covers, and adds its own. If there is no room, it changes no mute.
func (k *Txn) replaceMutes(d *Dismissal) (refusal string) {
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
		if !d.HasJob(old) {
			continue
		}
		failing := old.Failure != nil && (len(d.Failures) == 0 || slices.Contains(d.listed, old.JobID))
		retires := d.Retired && !old.Retired
		expectedInVain := old.Expected && old.isMistyped()
		changes := failing || retires || expectedInVain
		selected := d.Selects(old.Lock, old.User, failing)
		if !selected || !changes {
			continue
		}
		j := *old
		d.Changed = append(d.Changed, j.Lock)
		if failing {
			d.failures, dismissed = d.failures+j.Failures, append(dismissed, j.JobID)
		}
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
