package console

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"net/url"
	"slices"
	"strings"

	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/ident"
	"github.com/lockerd/lockerd/transport"
)

const (
	graphLocks = 30
	graphFan   = 4 // the graph shows at most this many holders of a lock, and as many waiters

	// Sizes in pixels. The HTML template repeats the size of a box.
	boxWidth, boxHeight = 180, 42
	columnStep, rowStep = 224, 62
	labelLength         = 21
)

// graph shows who waits for whom. An arrow leads from a waiter to a lock, and from a lock to its
// holder. An owner is one box, however many locks it holds or waits for. A job also has an arrow to each
// of its steps that is drawn. So a job that nobody waits for is drawn too, with its first lock.
type graph struct {
	Width, Height int
	Boxes         []*box
	Arrows        []arrow
	Cycle         bool
	Deadlocks     some[string]
	More          int // how many locks have waiters but are not shown

	owners, locks map[string]*box
}

type box struct {
	Lock                    bool
	Name, Label, Under, URL string
	X, Y                    int

	to, from []*box
	placed   bool
}

type arrow struct {
	Path  string
	Cycle bool
}

// deadlocks are the known deadlocks that the viewer may see.
type deadlocks struct {
	texts []string
	waits map[schema.QueueNumber]bool
	holds map[schema.Fence]bool
	ahead map[string][]*schema.Wait // by lock: waiters that block a later one in the queue
}

func deadlocksOf(t schema.Table) deadlocks {
	d := deadlocks{waits: make(map[schema.QueueNumber]bool), holds: make(map[schema.Fence]bool), ahead: make(map[string][]*schema.Wait)}
	if len(t.Deadlocks) == 0 {
		return d
	}
	waits := make(map[schema.QueueNumber]*schema.Wait)
	for _, w := range t.Waits {
		waits[w.QueueNumber] = w
	}
	names := rowNames(t, waits)
	for _, c := range t.Deadlocks {
		if slices.ContainsFunc(c.Links, func(l schema.Link) bool { return waits[l.QueueNumber] == nil }) {
			continue
		}
		d.texts = append(d.texts, names.Replace(c.Text))
		for i, l := range c.Links {
			d.waits[l.QueueNumber], d.holds[l.Outer] = true, true
			if next := c.Links[(i+1)%len(c.Links)]; next.Outer == 0 {
				lock := waits[l.QueueNumber].Request.Locks[l.Lock]
				d.ahead[lock] = append(d.ahead[lock], waits[next.QueueNumber])
			}
		}
	}
	return d
}

// rowNames replaces the owners in the texts of deadlocks with the names that the rows show.
func rowNames(t schema.Table, waits map[schema.QueueNumber]*schema.Wait) *strings.Replacer {
	names, outer := make(map[string]string), make(map[schema.Fence]bool)
	add := func(owner, user string, p schema.Process) {
		if ident.UserOf(owner) != owner { // a name that a person has chosen could be any word of the text
			names[owner] = transport.Printable(rowName(user, p))
		}
	}
	for _, c := range t.Deadlocks {
		for _, l := range c.Links {
			outer[l.Outer] = true
			if w := waits[l.QueueNumber]; w != nil {
				add(w.Request.Owner, w.Request.UserName(), w.Request.Process)
			}
		}
	}
	for _, h := range t.Holds {
		if outer[h.Fence] {
			add(h.Owner, h.UserName(), h.Process)
		}
	}
	var pairs []string
	for _, owner := range slices.Backward(slices.Sorted(maps.Keys(names))) { // a name comes before its beginnings
		pairs = append(pairs, owner, names[owner])
	}
	return strings.NewReplacer(pairs...)
}

func (d deadlocks) hasHold(h *schema.Hold) bool { return d.holds[h.Fence] }
func (d deadlocks) hasWait(w *schema.Wait) bool { return d.waits[w.QueueNumber] }

func graphOf(t schema.Table) graph {
	queues, stuck := queuesOf(t), deadlocksOf(t)
	holding, waiting := make(map[string]bool), make(map[string]bool)
	for _, q := range queues {
		for _, h := range q.holds {
			holding[h.Owner] = true
		}
		for _, w := range q.waits {
			waiting[w.Request.Owner] = true
		}
	}
	// When the graph must leave something out, known deadlocks come first. Next come the owners that
	// both hold and wait, because other chains and cycles consist of them.
	holderWaits := func(h *schema.Hold) bool { return waiting[h.Owner] }
	waiterHolds := func(w *schema.Wait) bool { return holding[w.Request.Owner] }
	queues = prefer(queues, func(q *queue) bool {
		return slices.ContainsFunc(q.holds, holderWaits) || slices.ContainsFunc(q.waits, waiterHolds)
	})
	queues = prefer(queues, func(q *queue) bool { return slices.ContainsFunc(q.waits, stuck.hasWait) })

	shown := first(queues, graphLocks)
	g := graph{More: shown.More, Deadlocks: first(stuck.texts, graphFan), owners: make(map[string]*box), locks: make(map[string]*box)}
	jobs := make(map[schema.Outer]*box)
	var holds []*schema.Hold
	var waits []*schema.Wait
	for _, q := range shown.Rows {
		lock := g.lock(q.name, fmt.Sprintf("%d waiting, %v", len(q.waits), span(t.Age(q.since))))
		for _, h := range first(prefer(prefer(q.holds, holderWaits), stuck.hasHold), graphFan).Rows {
			connect(lock, g.holder(h))
			jobs[h.AsOuter()], holds = g.holder(h), append(holds, h)
		}
		for _, w := range first(prefer(prefer(q.waits, waiterHolds), stuck.hasWait), graphFan).Rows {
			connect(g.waiter(w), lock)
			waits = append(waits, w)
		}
		for _, w := range first(stuck.ahead[q.name], graphFan).Rows {
			connect(lock, g.waiter(w))
		}
	}
	for _, w := range waits {
		for _, outer := range w.Request.Inside {
			if job, inner := jobs[outer], g.waiter(w); job != nil && job != inner {
				connect(job, inner)
			}
		}
	}
	g.addJobs(t, holds, waits)
	g.layOut()
	return g
}

// addJobs draws the jobs to which the drawn holds and waiters belong as steps, and the jobs around those.
func (g *graph) addJobs(t schema.Table, holds []*schema.Hold, waits []*schema.Wait) {
	byFence, drawn := make(map[schema.Fence]*schema.Hold), make(map[schema.Fence]bool)
	for _, h := range t.Holds {
		byFence[h.Fence] = h
	}
	for _, h := range holds {
		drawn[h.Fence] = true
	}
	addJob := func(step *box, job *schema.Hold) {
		if job == nil {
			return
		}
		if g.holder(job) != step {
			connect(g.holder(job), step)
		}
		if !drawn[job.Fence] && len(drawn) < 2*graphLocks*graphFan {
			connect(g.lock(job.Locks[0], "held for "+span(t.Age(job.Granted)).String()), g.holder(job))
			drawn[job.Fence], holds = true, append(holds, job)
		}
	}
	for _, w := range waits {
		addJob(g.waiter(w), byFence[w.Within])
	}
	for i := 0; i < len(holds); i++ { // addJob makes the list longer
		addJob(g.holder(holds[i]), byFence[holds[i].Within()])
	}
}

// lock returns the box of a lock, and adds it if it is new. So do holder and waiter for an owner.
func (g *graph) lock(name, under string) *box {
	if g.locks[name] == nil {
		g.locks[name] = g.add(name, name, under, lockURL(name))
		g.locks[name].Lock = true
	}
	return g.locks[name]
}

func (g *graph) holder(h *schema.Hold) *box {
	return g.owner(h.Owner, h.UserName(), ownName(h.Call.Name, h.Locks), h.Process)
}

func (g *graph) waiter(w *schema.Wait) *box {
	q := &w.Request
	return g.owner(q.Owner, q.UserName(), ownName(q.Call.Name, q.Locks), q.Process)
}

func (g *graph) owner(name, user, job string, p schema.Process) *box {
	if g.owners[name] != nil {
		return g.owners[name]
	}
	where, _, _ := strings.Cut(p.Host, ".")
	if _, err := netip.ParseAddr(p.Host); err == nil {
		where = p.Host
	}
	if p.PID != 0 {
		where = fmt.Sprintf("%s pid %d", where, p.PID)
	}
	title := cmp.Or(user, name)
	if job != "" {
		title += ": " + job
	}
	g.owners[name] = g.add(name, title, label(where), "/console/search?q="+url.QueryEscape(name))
	return g.owners[name]
}

// prefer returns a list with the matching elements first.
func prefer[T any](list []T, match func(T) bool) []T {
	return append(keep(list, match), keep(list, func(v T) bool { return !match(v) })...)
}

func label(s string) string { return elide(s, labelLength) }

func (g *graph) add(name, title, under, link string) *box {
	b := &box{Name: name, Label: label(title), Under: under, URL: link}
	g.Boxes = append(g.Boxes, b)
	return b
}

func connect(from, to *box) {
	if !slices.Contains(from.to, to) {
		from.to, to.from = append(from.to, to), append(to.from, from)
	}
}

// layOut arranges the boxes as trees, and adds the arrows. The root of each tree is on the left. It
// is a box without outgoing arrows, or an owner in a cycle. The children of a box are the boxes
// whose arrows point to it.
func (g *graph) layOut() {
	var place func(b *box, x int)
	place = func(b *box, x int) {
		b.placed, b.X, b.Y = true, x, g.Height+2
		g.Width = max(g.Width, x+boxWidth+2)
		for _, child := range b.from {
			if !child.placed {
				place(child, x+columnStep)
			}
		}
		g.Height = max(g.Height, b.Y-2+rowStep)
	}
	for _, b := range g.Boxes {
		if !b.placed && (len(b.to) == 0 || !b.Lock && b.reaches(b, map[*box]bool{})) {
			place(b, 2)
		}
	}
	for _, b := range g.Boxes {
		for _, to := range b.to {
			a := arrow{Path: curve(b, to), Cycle: to.reaches(b, map[*box]bool{})}
			g.Arrows, g.Cycle = append(g.Arrows, a), g.Cycle || a.Cycle
		}
	}
}

// reaches reports whether one or more arrows lead from b to the goal.
func (b *box) reaches(goal *box, seen map[*box]bool) bool {
	seen[b] = true
	return slices.ContainsFunc(b.to, func(next *box) bool { return next == goal || !seen[next] && next.reaches(goal, seen) })
}

// curve returns the SVG path of an arrow. An arrow that does not lead to the left, or that would pass behind
// the boxes of its row, runs through the gap below the boxes.
func curve(from, to *box) string {
	skipsBoxes := to.Y == from.Y && from.X-to.X > columnStep
	if to.X < from.X && !skipsBoxes {
		x, y, endX, endY := from.X, from.Y+boxHeight/2, to.X+boxWidth, to.Y+boxHeight/2
		return fmt.Sprintf("M%d %dC%d %d %d %d %d %d", x, y, x-24, y, endX+30, endY, endX, endY)
	}
	bottom := to.Y + boxHeight
	return fmt.Sprintf("M%d %dV%dH%dV%d", from.X+boxWidth/3, from.Y+boxHeight, bottom+14, to.X+2*boxWidth/3, bottom)
}
