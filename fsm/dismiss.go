package fsm

import (
	"slices"

	"github.com/lockerd/lockerd/fsm/jobs"
	"github.com/lockerd/lockerd/fsm/schema"
)

// Mutes returns the mutes. Some may have run out. The caller must not change the list.
func (m *View) Mutes() []jobs.Mute { return m.results.Mutes() }

func (m *Machine) dismissJobs(c schema.Dismiss) schema.Result {
	if m.format < schema.FormatResults {
		return refused(schema.ErrFormat.Error())
	}
	if c.Stated && m.results.SelectsProven(c.Selection) {
		return refused("a selected job has proven its user, and you have only stated that name; prove your name: ask the node of your own host, or use a token, or a certificate from your site's CA")
	}
	d := &jobs.Dismissal{Dismiss: c}
	refusal := m.jobClerk().ReplaceMutes(d)
	if refusal != "" {
		return refused(refusal)
	}
	m.runClerk().Excuse(d)
	m.jobClerk().Dismiss(d)
	slices.Sort(d.Changed)
	d.Changed = slices.Compact(d.Changed)
	if len(d.Changed) > 0 || c.For != 0 {
		m.notes = append(m.notes, schema.Note{Action: "dismiss", By: c.By, Lock: c.Lock, Prefix: c.Prefix, Text: d.Describe()}.Shortened())
	}
	var locks names
	locks.add(d.Changed...)
	return schema.Result{Place: len(d.Changed), Locks: locks.list, Owner: d.Stranger}
}
