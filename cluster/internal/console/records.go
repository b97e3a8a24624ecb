package console

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/history"
)

// This file has the table of past records, with its filter. It reads one page of them, however long the history is.

// inputTime is the format of an input of the type datetime-local.
const inputTime = "2006-01-02T15:04"

// historyFilter has the fields of the form above a lock's history.
type historyFilter struct {
	Lock, Job, Since, Until, Last, Show string

	Flaws []string // why the page does not show the period that the viewer has asked for
}

// Narrows reports whether the filter leaves out records of its period.
func (f historyFilter) Narrows() bool { return f.Job != "" || f.Show == "failed" }

func (p *page) jobPart() string { return strings.TrimSpace(p.params.Get("job")) }

// moment returns the time in a field, or 0.
func (f *historyFilter) moment(text string, zone *time.Location) int64 {
	if text == "" {
		return 0
	}
	at, err := time.ParseInLocation(inputTime, text, zone)
	if err != nil {
		f.Flaws = append(f.Flaws, "The filter ignores "+shortName(text)+", which is not a time such as "+time.Now().In(zone).Format(inputTime)+".")
		return 0
	}
	return max(at.UnixMilli(), 1)
}

// endOfMinute returns the end of the minute in a field, or 0. A period "to 23:15" includes a run at 23:15:41.
func (f *historyFilter) endOfMinute(text string, zone *time.Location) int64 {
	at := f.moment(text, zone)
	if at == 0 {
		return 0
	}
	return at + time.Minute.Milliseconds()
}

// records returns the page of a query's records that the viewer has chosen.
func (c *Console) records(ctx context.Context, p *page, q history.Query, when period) (rows some[pastRow], ok bool) {
	cursor, err := history.ParseCursor(p.params.Get("before"))
	if err == nil {
		q.Cursor = cursor
	}
	q.Limit = maxRows
	x, ok := c.past(ctx, p, q, when)
	var next []string
	if ok && !x.Done {
		next = []string{x.Next.String()}
	}
	links := p.cursorLinks([]string{"before"}, next)
	if err != nil {
		links.First, links.Previous = "", ""
	}
	rows = describe(x.records, len(x.records), p.pastRow)
	if links != (pager{}) {
		rows.Pager = &links
	}
	return rows, ok
}

// lockOf returns the lock under which the page shows a record.
func (p *page) lockOf(r *history.Record) string {
	if len(r.Locks) == 0 || p.Kind == "lock" || slices.Contains(r.Locks, p.Query) {
		return p.Query
	}
	return r.Locks[0]
}
