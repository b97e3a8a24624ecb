package console

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sort"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/history"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/settings/explain"
)

const (
	maxLanes = 64

	// The timeline is timelineWidth units wide. Bars that are narrower than thinBar merge with their
	// neighbours, and that width grows until the timeline has at most maxBars.
	timelineWidth = 1000.0
	thinBar       = 2.0
	maxBars       = 2000

	// minRed is the least height of a bar of failures, so that a single one among thousands is visible.
	minRed = 0.2

	maxTicks = 7

	day = 24 * time.Hour
)

// These are the periods that a viewer can choose.
var (
	windowNames = []string{"1h", "6h", "24h", "7d", "30d"}
	windows     = map[string]time.Duration{"1h": time.Hour, "6h": 6 * time.Hour, "24h": day, "7d": 7 * day, "30d": 30 * day}
)

// tickSteps are the possible distances between two ticks, in seconds.
var tickSteps = []int{1, 2, 5, 10, 30, 60, 2 * 60, 5 * 60, 10 * 60, 30 * 60, 3600, 2 * 3600, 4 * 3600, 12 * 3600, 86400, 2 * 86400, 5 * 86400}

// timeline is the history on a lock's page.
type timeline struct {
	Windows, Filters []option
	Filter           historyFilter
	Zone             string
	Begins           string // set if the history is shorter than the chosen period
	Holds, Failed    int
	Lanes            []lane
	MoreLanes        bool
	Queue            string // an SVG path of height 1
	LongestQueue     int
	Unknown          []bar
	Ticks            []tick
	Cut              bool // the period has more records than a page reads
	Records          some[pastRow]

	from, to, now int64
}

type lane struct {
	Name string
	Bars []bar
}

type bar struct {
	X, Width     float64
	Height       float64 // the lane has the height 1
	Class, Title string

	holds int
	first *history.Record
}

// Y returns the upper edge of the bar.
func (b bar) Y() float64 { return 1 - b.Height }

type tick struct {
	Percent float64
	Label   string
}

type pastRow struct {
	api.Record
	Start, End, Outcome, Numbers string
	Wait, Held                   span
	Output                       string // a link, if a command has run or a call has failed
	Lock                         string // only on a page with several locks
}

func (c *Console) timeline(ctx context.Context, p *page) *timeline {
	name, lengths := p.choose("last", "24h", windowNames...)
	filter := historyFilter{Lock: p.Query, Job: p.jobPart(), Since: p.params.Get("since"), Until: p.params.Get("until"), Last: name}
	when := period{since: filter.moment(filter.Since, p.zone), until: filter.endOfMinute(filter.Until, p.zone), length: windows[name]}
	q := history.Query{Lock: []byte(p.Query), JobPart: []byte(p.jobPart())}
	x, ok := c.past(ctx, p, q, when)
	if !ok {
		return nil
	}
	for i, o := range lengths { // a length replaces a beginning
		lengths[i].URL, lengths[i].Chosen = p.with("last", o.Label, "since", ""), o.Chosen && when.since == 0
	}
	t := &timeline{Windows: lengths, Cut: !x.Done, now: x.Now, Zone: p.time(x.Now).Format("MST")}
	t.from, t.to = when.bounds(x.Now)
	if t.from < t.to {
		t.skipUnknownStart(p, x)
	} else {
		filter.Flaws = append(filter.Flaws, "The period is empty, because it begins in the future, or after its end. Choose an earlier beginning.")
	}
	t.from = min(t.from, t.to-1000)
	var holds []*history.Record
	for i := range x.records {
		r := &x.records[i]
		if r.IsHold() {
			holds = append(holds, r)
		} else if r.Kind == history.Gap && r.Ended > t.from && len(t.Unknown) < maxRows {
			t.Unknown = append(t.Unknown, t.bar(r.Began, r.Ended))
		}
	}
	t.Holds, t.Failed = len(holds), len(keep(holds, (*history.Record).Failed))
	t.drawLanes(p, holds, int(x.Slots))
	t.drawQueue(p, x.records)
	t.drawTicks(p)
	filter.Show, t.Filters = p.choose("show", "all", "all", "failed")
	t.Filter, q.Failed = filter, filter.Show == "failed"
	t.Records, ok = c.records(ctx, p, q, when)
	if !ok {
		return nil
	}
	t.anchorLinks()
	return t
}

// anchorLinks makes the links lead to the history also without script, and in a new tab. It is far down on its page.
func (t *timeline) anchorLinks() {
	var links []*string
	for _, options := range [][]option{t.Windows, t.Filters} {
		for i := range options {
			links = append(links, &options[i].URL)
		}
	}
	if g := t.Records.Pager; g != nil {
		links = append(links, &g.First, &g.Previous, &g.Next)
	}
	for _, link := range links {
		if *link != "" {
			*link += "#history"
		}
	}
}

// skipUnknownStart makes the timeline begin where the records do.
func (t *timeline) skipUnknownStart(p *page, x extract) {
	known := x.Since
	if t.Cut {
		known = x.Now
	}
	for _, r := range slices.Backward(x.records) {
		if r.Kind == history.Gap && r.Began <= known && !t.Cut { // as after an upgrade from a release without a history
			known = max(known, r.Ended)
		}
	}
	for _, r := range x.records {
		if r.Kind != history.Gap {
			known = min(known, r.Ended)
		}
	}
	if t.x(known) >= 1 {
		t.from, t.Begins = known, p.time(known).Format("Jan 2 15:04")
	}
}

func (p *page) time(ms int64) time.Time { return time.UnixMilli(ms).In(p.zone) }

func (p *page) pastRow(r history.Record) pastRow {
	const layout = "Jan 2 15:04:05"
	d, lock := r.Describe(p.Who.IsAdmin()), p.lockOf(&r)
	row := pastRow{
		Record: d, Start: p.time(r.Began).Format(layout), End: p.time(r.Ended).Format(layout),
		Outcome: explain.Outcome(d), Numbers: explain.SlotRanges(r.SlotsOf(lock)), Wait: span(d.Waited), Held: span(d.Took),
	}
	if r.IsRun() || r.Kind == history.Wait && d.Failed {
		row.Output = runURL(lock, &d)
	}
	if p.Kind != "lock" && len(r.Locks) > 0 {
		row.Lock = lock
	}
	return row
}

func (t *timeline) x(ms int64) float64 {
	return timelineWidth * float64(min(max(ms, t.from), t.to)-t.from) / float64(t.to-t.from)
}

// bar returns a bar that is wide enough to be seen.
func (t *timeline) bar(from, to int64) bar {
	width := max(t.x(to)-t.x(from), thinBar)
	return bar{X: min(t.x(from), timelineWidth-width), Width: width, Height: 1}
}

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
		switch i := slices.IndexFunc(others, func(l []*history.Record) bool { return r.Mode == schema.Exclusive || l[len(l)-1].Ended <= r.Began }); {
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
	for i, b := range list {
		if b.Class == "failed" && (b.holds > 1 || b.Width <= thin) {
			list[i].Height = t.failedShare(b, holds)
		}
	}
	return list
}

// failedShare returns the share of failures among the holds that a bar of short failures covers.
func (t *timeline) failedShare(b bar, holds []*history.Record) float64 {
	before := func(x float64) int {
		return sort.Search(len(holds), func(i int) bool { return t.x(holds[i].Began) > x })
	}
	covered := max(before(b.X+b.Width)-before(b.X-thinBar), b.holds)
	return max(float64(b.holds)/float64(covered), minRed)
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
	who := shortName(b.first.UserName())
	if r.Host != "" {
		who += " on " + shortName(b.first.Host)
	}
	return fmt.Sprintf("%s, %s for %v: %s", who, r.Start, r.Held, shorten(r.Outcome, 100))
}

// drawQueue draws the largest number of waiters in each unit of the width.
func (t *timeline) drawQueue(p *page, records []history.Record) {
	type step struct{ at, by int64 }
	var steps []step
	add := func(from, to int64) {
		if from < to && to > t.from && from < t.to {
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
			add(t.now-int64(p.table.Age(w.Since)), t.now)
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
func (t *timeline) drawTicks(p *page) {
	i, _ := slices.BinarySearch(tickSteps, int((t.to-t.from)/1000/maxTicks))
	step, start := tickSteps[min(i, len(tickSteps)-1)], p.time(t.from)
	for second := start.Hour() * 3600 / step * step; ; second += step {
		at := time.Date(start.Year(), start.Month(), start.Day(), 0, 0, second, 0, p.zone)
		layout, percent := "15:04", 100*t.x(at.UnixMilli())/timelineWidth
		if second%int(day.Seconds()) == 0 {
			layout = "Jan 2"
		} else if step < 60 {
			layout = time.TimeOnly
		}
		if percent > 96 { // the label would not fit
			return
		}
		if percent > 0 {
			t.Ticks = append(t.Ticks, tick{percent, at.Format(layout)})
		}
	}
}
