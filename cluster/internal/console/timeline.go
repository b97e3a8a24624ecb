package console

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/history"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/internal/explain"
	"github.com/lockerd/lockerd/transport"
)

const (
	maxLanes = 64

	// The timeline is timelineWidth units wide. Bars that are narrower than thinBar merge with their
	// neighbours, and that width grows until the timeline has at most maxBars.
	timelineWidth = 1000.0
	thinBar       = 2.0
	maxBars       = 2000

	day = 24 * time.Hour
)

// A window is a period that a timeline can show.
type window struct{ length, tick time.Duration }

var (
	windowNames = []string{"1h", "6h", "24h", "7d", "30d"}
	windows     = map[string]window{
		"1h": {time.Hour, 10 * time.Minute}, "6h": {6 * time.Hour, time.Hour}, "24h": {day, 4 * time.Hour}, "7d": {7 * day, day}, "30d": {30 * day, 5 * day},
	}
)

// timeline is the history on a lock's page.
type timeline struct {
	Windows, Filters []option
	Zone             string
	Lanes            []lane
	MoreLanes        bool
	Queue            string // an SVG path of height 1
	LongestQueue     int
	Unknown          []bar
	Ticks            []tick
	Cut              bool // the period has more records than a page reads
	Records          some[pastRow]

	from, to int64
}

type lane struct {
	Name string
	Bars []bar
}

type bar struct {
	X, Width     float64
	Class, Title string

	holds int
	first *history.Record
}

type tick struct {
	Percent float64
	Label   string
}

type pastRow struct {
	api.Record
	Start, End, Outcome, Numbers string
	Wait, Held                   span
}

func (c *Console) timeline(ctx context.Context, p *page) *timeline {
	name, choices := p.choose("last", "24h", windowNames...)
	w := windows[name]
	x, ok := c.past(ctx, p, history.Query{Lock: []byte(p.Query)}, w.length)
	if !ok {
		return nil
	}
	t := &timeline{Windows: choices, Cut: !x.Done, from: x.Now - w.length.Milliseconds(), to: x.Now, Zone: p.time(x.Now).Format("MST")}
	known := x.Since
	if t.Cut {
		known = x.Now
	}
	var holds []*history.Record
	for i := range x.records {
		r := &x.records[i]
		if known = min(known, r.Ended); r.IsHold() {
			holds = append(holds, r)
		} else if r.Kind == history.Gap && len(t.Unknown) < maxRows {
			t.shade(r.Began, r.Ended)
		}
	}
	if t.x(known) >= 1 {
		t.shade(t.from, known)
	}
	t.drawLanes(p, holds, int(x.Slots))
	t.drawQueue(p, x.records)
	t.drawTicks(p, w)
	var show string
	show, t.Filters = p.choose("show", "all", "all", "failed")
	t.Records = describe(keep(x.records, func(r history.Record) bool { return show == "all" || r.Failed() || r.Kind == history.Gap }), maxRows, p.pastRow)
	return t
}

func (p *page) time(ms int64) time.Time { return time.UnixMilli(ms).In(p.zone) }

func (p *page) pastRow(r history.Record) pastRow {
	const layout = "Jan 2 15:04:05"
	d := r.Describe(p.Who.IsAdmin())
	return pastRow{
		Record: d, Start: p.time(r.Began).Format(layout), End: p.time(r.Ended).Format(layout),
		Outcome: explain.Outcome(d), Numbers: explain.SlotRanges(r.SlotsOf(p.Query)), Wait: span(d.Waited), Held: span(d.Took),
	}
}

func (t *timeline) x(ms int64) float64 {
	return timelineWidth * float64(min(max(ms, t.from), t.to)-t.from) / float64(t.to-t.from)
}

// bar returns a bar that is wide enough to be seen.
func (t *timeline) bar(from, to int64) bar {
	width := max(t.x(to)-t.x(from), thinBar)
	return bar{X: min(t.x(from), timelineWidth-width), Width: width}
}

func (t *timeline) shade(from, to int64) { t.Unknown = append(t.Unknown, t.bar(from, to)) }

// drawLanes gives each slot a lane. Holds without slots share as few further lanes as possible.
func (t *timeline) drawLanes(p *page, holds []*history.Record, count int) {
	slices.SortFunc(holds, func(a, b *history.Record) int { return cmp.Compare(a.Fence, b.Fence) })
	slots := make([][]*history.Record, min(count, maxLanes))
	var others [][]*history.Record
	for _, r := range holds {
		for _, n := range r.SlotsOf(p.Query) {
			if n >= maxLanes {
				t.MoreLanes = true
				break
			}
			for len(slots) <= int(n) {
				slots = append(slots, nil)
			}
			slots[n] = append(slots[n], r)
		}
		if len(r.SlotsOf(p.Query)) > 0 {
			continue
		}
		switch i := slices.IndexFunc(others, func(l []*history.Record) bool { return r.Mode == fsm.Exclusive || l[len(l)-1].Ended <= r.Began }); {
		case i >= 0:
			others[i] = append(others[i], r)
		case len(others) < maxLanes:
			others = append(others, []*history.Record{r})
		default:
			t.MoreLanes = true
		}
	}
	if len(slots)+len(others) == 0 {
		others = append(others, nil)
	}
	for thin, bars := thinBar, maxBars+1; bars > maxBars; thin *= 2 {
		t.Lanes, bars = nil, 0
		for i, list := range slices.Concat(slots, others) {
			l := lane{Name: "held", Bars: t.bars(list, thin)}
			if i < len(slots) {
				l.Name = fmt.Sprint("slot ", i)
			}
			t.Lanes, bars = append(t.Lanes, l), bars+len(l.Bars)
		}
	}
	for _, l := range t.Lanes {
		for i := range l.Bars {
			l.Bars[i].Title = p.title(l.Bars[i])
		}
	}
}

// bars draws the holds of a lane. Failed runs come last, so that nothing covers them.
func (t *timeline) bars(holds []*history.Record, thin float64) (list []bar) {
	for _, class := range []string{"reserved", "ended", "running", "failed"} {
		for _, r := range holds {
			if classOf(r) != class {
				continue
			}
			b := t.bar(r.Began, r.Ended)
			if n := len(list) - 1; n >= 0 && list[n].Class == class && b.Width <= thin && b.X <= list[n].X+list[n].Width+thin-thinBar &&
				(list[n].holds > 1 || list[n].Width <= thin) {
				list[n].Width = max(list[n].Width, b.X+b.Width-list[n].X)
				list[n].holds++
				continue
			}
			b.Class, b.holds, b.first = class, 1, r
			list = append(list, b)
		}
	}
	return list
}

func classOf(r *history.Record) string {
	switch {
	case r.Failed():
		return "failed"
	case r.Reserved:
		return "reserved"
	case r.Kind == history.Running:
		return "running"
	}
	return "ended"
}

func (p *page) title(b bar) string {
	r := p.pastRow(*b.first)
	if b.holds > 1 {
		return fmt.Sprintf("%d holds from %s on: %s", b.holds, r.Start, b.Class)
	}
	who := transport.Excerpt(history.UserOf(b.first.Owner))
	if r.Host != "" {
		who += " on " + transport.Excerpt(b.first.Host)
	}
	return fmt.Sprintf("%s, %s for %v: %s", who, r.Start, r.Held, shorten(r.Outcome, 100))
}

// drawQueue draws the largest number of waiters in each unit of the width.
func (t *timeline) drawQueue(p *page, records []history.Record) {
	type step struct{ at, by int64 }
	var steps []step
	add := func(from, to int64) {
		if from < to && to > t.from {
			steps = append(steps, step{from, 1}, step{to, -1})
		}
	}
	for _, r := range records {
		if add(r.Began-r.Waited, r.Began); r.Kind == history.Wait {
			add(r.Began, r.Ended)
		}
	}
	for _, w := range p.table.Waits {
		if slices.Contains(w.Request.Locks, p.Query) {
			add(t.to-int64(p.table.Age(w.Since)), t.to)
		}
	}
	slices.SortFunc(steps, func(a, b step) int { return cmp.Or(cmp.Compare(a.at, b.at), cmp.Compare(a.by, b.by)) })
	var peaks [timelineWidth]int
	level := 0
	for x := range peaks {
		for peaks[x] = level; len(steps) > 0 && t.x(steps[0].at) <= float64(x+1); steps = steps[1:] {
			level += int(steps[0].by)
			peaks[x] = max(peaks[x], level)
		}
	}
	t.LongestQueue = slices.Max(peaks[:])
	path, drawn := []byte("M0 1"), 0
	for x, n := range peaks {
		if n != drawn {
			path, drawn = fmt.Appendf(path, "H%dV%.2f", x, 1-float64(n)/float64(t.LongestQueue)), n
		}
	}
	t.Queue = fmt.Sprintf("%sH%vV1z", path, timelineWidth)
}

// drawTicks marks round times of the viewer's zone.
func (t *timeline) drawTicks(p *page, w window) {
	year, month, date := p.time(t.from).Date()
	for minute := 0; ; minute += int(w.tick.Minutes()) {
		at := time.Date(year, month, date, 0, minute, 0, 0, p.zone)
		layout, percent := "15:04", 100*t.x(at.UnixMilli())/timelineWidth
		if minute%int(day.Minutes()) == 0 {
			layout = "Jan 2"
		}
		if percent > 96 { // the label would not fit
			return
		}
		if percent > 0 {
			t.Ticks = append(t.Ticks, tick{percent, at.Format(layout)})
		}
	}
}
