package fsm

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/lockerd/lockerd/internal/rules/share"
)

const (
	// MaxMute is the largest value of Dismiss.For.
	MaxMute = Millis(366 * 24 * 3_600_000)

	maxMutes = 1024

	// untilNextRun excuses a schedule until it runs again.
	untilNextRun = Millis(math.MaxInt64)
)

// Selection chooses jobs by their locks, their user and their name.
type Selection struct {
	Lock   string
	Prefix bool   // Lock is the beginning of the names, and may be empty
	User   string // empty for all users
	Job    string `json:",omitempty"` // only the job with this name; needs [FormatCalls]
}

func (s *Selection) fields(f *fields) {
	f.text(&s.Lock, MaxName, "lock name")
	f.flag(&s.Prefix)
	f.text(&s.User, MaxOwner, "user name")
}

func (s Selection) hasLock(name string) bool {
	return name == s.Lock || s.Prefix && strings.HasPrefix(name, s.Lock)
}

// Has reports whether the selection includes jobs of a user under a lock.
func (s Selection) Has(lock, user string) bool {
	return s.hasLock(lock) && (s.User == "" || s.User == user)
}

// HasName reports whether Job admits a job with this name, which may be empty.
func (s Selection) HasName(name string) bool { return s.Job == "" || s.Job == name }

// Mute says that nobody wants to be told of the trouble of some jobs until a Unix time. The table still
// remembers their failures.
type Mute struct {
	Selection
	By    string
	Until Millis
}

// Mutes returns the mutes. Some may have run out. The caller must not change the list.
func (m *Machine) Mutes() []Mute { return m.results.mutes }

// Dismiss closes the open failures of the selected jobs, and excuses their overdue schedules until they run again.
// It ends the mutes within its selection, and with For it begins a new one. Result.Place is the number of locks whose
// jobs have changed, and Result.Locks has their first names. Result.Owner is a user outside the selection who has
// trouble under such a lock. Dismiss needs [FormatResults].
type Dismiss struct {
	Selection
	By      string
	For     Millis
	Retired bool // the jobs will not run again, so nobody expects their successes

	// Stated says that the caller has not proven its user. The table then refuses a selection with a run of a proven user.
	// It is dropped below format 15.
	Stated bool `json:",omitempty"`
}

func (c Dismiss) kind() byte {
	if c.Stated {
		return kindDismissStated
	}
	if c.Job != "" {
		return kindDismissJob
	}
	return kindDismiss
}

func (c *Dismiss) jobFields(f *fields) {
	c.fields(f)
	f.text(&c.Job, MaxName, "job name")
	if f.reads && c.Job == "" {
		f.r.fail("an empty job name")
	}
}

func (c *Dismiss) statedFields(f *fields) {
	c.fields(f)
	f.text(&c.Job, MaxName, "job name")
	f.byKind(kindDismissStated, &c.Stated)
}

func (c *Dismiss) fields(f *fields) {
	c.Selection.fields(f)
	f.text(&c.By, MaxOwner, "user name")
	numberField(f, &c.For)
	f.flag(&c.Retired)
}

func (c Dismiss) validate() error {
	switch {
	case c.Lock == "" && !c.Prefix:
		return errors.New("give the name of a lock, or a prefix")
	case c.For > MaxMute:
		return errors.New("jobs can be silenced for at most 366 days")
	}
	return cmp.Or(checkText("lock name", c.Lock, MaxName), checkText("user name", c.User, MaxOwner), checkText("user name", c.By, MaxOwner),
		checkText("job name", c.Job, MaxName))
}

// dismissal collects the outcome of a Dismiss.
type dismissal struct {
	Dismiss
	changed  []string // locks, in no order, and maybe repeated
	failures uint64
	overdue  int
	stranger string // see Result.Owner
}

// selects is Has, and also notes a user whose trouble stays.
func (d *dismissal) selects(lock, user string, inTrouble bool) bool {
	selected := d.Has(lock, user)
	if !selected && inTrouble && d.hasLock(lock) {
		d.stranger = max(d.stranger, user)
	}
	return selected
}

func (m *Machine) dismissJobs(c Dismiss) Result {
	if m.format < FormatResults {
		return refused(ErrFormat.Error())
	}
	if c.Stated && m.selectsProven(c.Selection) {
		return refused("a selected job has proven its user, and you have only stated that name; prove your name: ask the node of your own host, or use a token, or a certificate from your site's CA")
	}
	d := &dismissal{Dismiss: c}
	refusal := m.replaceMutes(d)
	if refusal != "" {
		return refused(refusal)
	}
	m.excuseSchedules(d)
	m.dismissResults(d)
	slices.Sort(d.changed)
	d.changed = slices.Compact(d.changed)
	if len(d.changed) > 0 || c.For != 0 {
		m.notes = append(m.notes, Note{Action: "dismiss", By: c.By, Lock: c.Lock, Prefix: c.Prefix, Text: d.describe()}.Shortened())
	}
	var locks names
	locks.add(d.changed...)
	return Result{Place: len(d.changed), Locks: locks.list, Owner: d.stranger}
}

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

func (m *Machine) replaceMutes(d *dismissal) (refusal string) {
	var kept []Mute
	var users share.Counts
	for _, v := range m.results.mutes {
		wider := v.Prefix && !d.Prefix
		within := d.Has(v.Lock, v.User) && d.HasName(v.Job) && !wider
		switch {
		case v.Until <= m.unix:
		case !within:
			kept = append(kept, v)
			users.Add(v.User, 1)
		case v.Prefix:
			d.changed = append(d.changed, v.Lock+"*")
		default:
			d.changed = append(d.changed, v.Lock)
		}
	}
	if d.For != 0 && !users.Fits(d.User, 1, maxMutes) {
		return "too many names are silenced: use a prefix, or end some silences with lockctl dismiss NAME"
	}
	if d.For != 0 {
		kept = append(kept, Mute{d.Selection, d.By, m.unix + d.For})
	}
	m.results.mutes = kept
	return ""
}

// excuseSchedules makes the time of the selected schedules count from their last runs, whatever their results.
// After a mute, it counts from the mute's end.
func (m *Machine) excuseSchedules(d *dismissal) {
	for _, old := range m.histories.unsorted() {
		if old.last == nil || !d.hasLock(old.name) {
			continue
		}
		if d.Job != "" && !slices.ContainsFunc(m.Results(old.name), func(j *JobResult) bool { return j.once && j.Name == d.Job }) {
			continue
		}
		h, s := *old, m.scheduleOf(old, m.unix)
		overdue := s.IsOverdue(m.unix)
		selected := d.selects(h.name, s.User, overdue)
		if !selected {
			continue
		}
		if h.excused != untilNextRun {
			h.excused = max(min(h.excused, m.unix), min(s.Ended, m.horizon(m.unix)))
		}
		switch {
		case d.Retired:
			h.excused = untilNextRun
		case d.For != 0 && h.excused != untilNextRun:
			h.excused = m.unix + d.For
		case m.scheduleOf(&h, m.unix).IsOverdue(m.unix):
			h.excused = untilNextRun
		}
		m.histories.put(h)
		if overdue {
			d.overdue, d.changed = d.overdue+1, append(d.changed, h.name)
		}
	}
}

// isMistyped reports whether the program has never succeeded, and was not found or not executable at its last run.
// After a Dismiss, nobody expects its successes.
func (j *JobResult) isMistyped() bool {
	return j.Success == nil && j.Last.Exit.lacksProgram()
}

// lacksProgram reports whether the status says that the command was not found or not executable.
func (e Exit) lacksProgram() bool {
	const notExecutable, notFound = 126, 127
	status, _ := e.Status()
	return status == notExecutable || status == notFound
}

func (m *Machine) dismissResults(d *dismissal) {
	rs := &m.results
	var dismissed []JobID
	for _, old := range m.AllResults() {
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
	slices.SortFunc(dismissed, JobID.Compare) // a ledger keeps the order of the closed failures
	for _, id := range dismissed {
		m.closeFailures(id, remedy{kind: byDismissal})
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
