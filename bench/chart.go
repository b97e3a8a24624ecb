package main

import (
	"bytes"
	"fmt"
	"html"
	"math"
)

// Sizes of the chart in pixels.
const (
	width, height = 800, 440
	left, right   = 70, 20 // margins beside the plot
	top, bottom   = 90, 40
)

// colors are easy to tell apart for colour-blind readers too (Okabe and Ito).
var colors = []string{"#0072b2", "#d55e00", "#e69f00", "#009e73", "#cc79a7", "#56b4e9", "#000000", "#999999"}

// chart draws the latencies as SVG: for each system a line from the median to the 99th
// percentile, with a dot at the median. The axis is logarithmic.
func (r *results) chart() []byte {
	low, high := math.Inf(1), 0.0
	for _, systems := range r.turns {
		for _, turns := range systems {
			if len(turns) > 0 {
				m := medians(turns)
				low, high = min(low, m[p50]), max(high, m[p99])
			}
		}
	}
	// The axis begins and ends at powers of ten.
	first, last := math.Floor(math.Log10(low)), math.Floor(math.Log10(high))+1
	y := func(ms float64) float64 {
		return height - bottom - (math.Log10(ms)-first)/(last-first)*(height-top-bottom)
	}

	var b bytes.Buffer
	text := func(x, y float64, anchor, s string) {
		fmt.Fprintf(&b, `<text x="%.1f" y="%.1f" text-anchor="%s">%s</text>`+"\n", x, y, anchor, html.EscapeString(s))
	}
	line := func(x1, y1, x2, y2, width float64, color string) {
		fmt.Fprintf(&b, `<line x1="%.1f" y1="%.1f" x2="%.1f" y2="%.1f" stroke-width="%v" stroke="%s"/>`+"\n", x1, y1, x2, y2, width, color)
	}
	dot := func(x, y float64, color string) {
		fmt.Fprintf(&b, `<circle cx="%.1f" cy="%.1f" r="5" fill="%s"/>`+"\n", x, y, color)
	}

	fmt.Fprintf(&b, `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 %d %d" font-family="sans-serif" font-size="13">`+"\n", width, height)
	fmt.Fprintf(&b, `<rect width="%d" height="%d" fill="white"/>`+"\n", width, height)
	text(left, 22, "start", "Time to lock and unlock, or to hand a lock to the next client")
	text(left, 42, "start", r.about)
	for i, s := range r.systems {
		x := left + 5 + min(118, (width-left-right)/float64(len(r.systems)))*float64(i)
		dot(x, 62, colors[i])
		text(x+10, 66, "start", s.name)
	}
	text(width-right, 22, "end", "dot: median; line: up to p99")

	for power := first; power <= last; power++ {
		for _, step := range []float64{1, 2, 5} {
			if ms := step * math.Pow(10, power); step == 1 || power < last {
				line(left, y(ms), width-right, y(ms), 1, "#dddddd")
				text(left-8, y(ms)+4, "end", fmt.Sprintf("%.4g", ms))
			}
		}
	}
	text(left-8, top-10, "end", "ms")
	column := float64(width-left-right) / float64(len(r.work))
	for i, work := range r.work {
		middle := left + column*(float64(i)+0.5)
		text(middle, height-bottom+22, "middle", work)
		for j, turns := range r.turns[i] {
			if len(turns) > 0 {
				m := medians(turns)
				x := middle + 24*(float64(j)-float64(len(r.systems)-1)/2)
				line(x, y(m[p50]), x, y(m[p99]), 3, colors[j])
				dot(x, y(m[p50]), colors[j])
			}
		}
	}
	b.WriteString("</svg>\n")
	return b.Bytes()
}
