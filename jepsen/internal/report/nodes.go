package report

import (
	"bytes"
	"fmt"
	"html"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/lockerd/lockerd/jepsen/internal/run"
)

// nodeColours distinguish the servers, of which there are nine at most.
var nodeColours = []string{"#2a7ab9", "#c0392b", "#1a7f37", "#e08a1e", "#7d3c98", "#008b8b", "#8b4513", "#c71585", "#555555"}

// colourOf returns the colour of a server, which is the same in all pictures.
func (v *view) colourOf(server string) string {
	return nodeColours[slices.Index(v.servers, server)%len(nodeColours)]
}

// serverNames returns the sorted names of the servers that led or have a clock sample.
func serverNames(led []band, samples []run.ClockSample) []string {
	var names []string
	for _, l := range led {
		name, _, _ := strings.Cut(l.name, " ")
		names = append(names, name)
	}
	for _, s := range samples {
		names = append(names, s.Node)
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// leaders draws the times and terms of the leaders, with one row for each server that ever led.
func (v *view) leaders(b *bytes.Buffer) {
	names := serverNames(v.led, nil)
	const row = 22
	v.begin(b, 30+row*max(1, len(names))+bottom, "leaders and their terms")
	for i, name := range names {
		fmt.Fprintf(b, `<text x="%d" y="%d" text-anchor="end">%s</text>`+"\n", left-4, 50+row*i, html.EscapeString(name))
	}
	for _, l := range v.led {
		name, term, _ := strings.Cut(l.name, " ")
		i := slices.Index(names, name)
		fmt.Fprintf(b, `<rect x="%.1f" y="%d" width="%.1f" height="%d" fill="%s" fill-opacity="0.6"><title>%s led in term %s, %v to %v</title></rect>`+"\n",
			v.x(l.from), 36+row*i, max(1, v.x(l.to)-v.x(l.from)), row-4, v.colourOf(name), html.EscapeString(name), html.EscapeString(term), l.from, l.to)
		fmt.Fprintf(b, `<text x="%.1f" y="%d">%s</text>`+"\n", v.x(l.from)+2, 50+row*i, html.EscapeString(term))
	}
	b.WriteString("</svg>\n")
}

// Limits of the clock picture.
const (
	maxOffset = 366 * 24 * time.Hour // the largest offset of a wall clock that is drawn
	maxRate   = 8.0                  // the highest rate of a monotonic clock that is drawn
)

// clocks draws two charts, one above the other. The upper one shows how far the wall clock of
// each server was ahead or behind, on a logarithmic scale that starts at 10 ms. The lower one
// shows the rates of the monotonic clocks.
func (v *view) clocks(b *bytes.Buffer, samples []run.ClockSample) {
	const top, middle, foot = 34, 250, 400
	v.begin(b, foot+bottom, "offsets of the wall clocks; below: rates of the monotonic clocks")
	wall := func(d time.Duration) float64 {
		decades := func(d time.Duration) float64 { return math.Log10(1 + float64(d)/float64(10*time.Millisecond)) }
		share := decades(min(d.Abs(), maxOffset)) / decades(maxOffset)
		return float64(top+middle)/2 - math.Copysign(share, float64(d))*float64(middle-top)/2
	}
	pace := func(r float64) float64 {
		share := math.Log2(min(max(r, 1/maxRate), maxRate)) / math.Log2(maxRate)
		return float64(middle+foot)/2 + 8 - share*float64(foot-middle-20)/2
	}
	tick := func(y float64, says string) {
		fmt.Fprintf(b, `<line x1="%d" x2="%d" y1="%.1f" y2="%.1f" stroke="#ddd"/><text x="%d" y="%.1f" text-anchor="end">%s</text>`+"\n", left, width-10, y, y, left-4, y+4, says)
	}
	tick(wall(0), "0")
	for _, t := range []struct {
		says string
		d    time.Duration
	}{{"1s", time.Second}, {"1min", time.Minute}, {"1h", time.Hour}, {"1d", 24 * time.Hour}, {"1y", 365 * 24 * time.Hour}} {
		tick(wall(t.d), "+"+t.says)
		tick(wall(-t.d), "-"+t.says)
	}
	for _, r := range []float64{0.25, 1, 4} {
		tick(pace(r), fmt.Sprintf("x%g", r))
	}
	by := map[string][]run.ClockSample{}
	for _, s := range samples {
		by[s.Node] = append(by[s.Node], s)
	}
	names := serverNames(nil, samples)
	for i, name := range names {
		c := v.colourOf(name)
		for _, y := range []func(run.ClockSample) float64{
			func(s run.ClockSample) float64 { return wall(s.Offset) },
			func(s run.ClockSample) float64 { return pace(s.Rate) },
		} {
			fmt.Fprintf(b, `<polyline fill="none" stroke="%s" stroke-opacity="0.8" points="`, c)
			for _, s := range by[name] {
				fmt.Fprintf(b, "%.1f,%.1f ", v.x(s.Time), y(s))
			}
			fmt.Fprintf(b, `"><title>%s</title></polyline>`+"\n", html.EscapeString(name))
		}
		fmt.Fprintf(b, `<text x="%d" y="14" fill="%s">%s</text>`+"\n", width-40*(len(names)-i), c, html.EscapeString(name))
	}
	b.WriteString("</svg>\n")
}
