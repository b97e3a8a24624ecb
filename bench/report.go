package main

import (
	"fmt"
	"io"
	"slices"
	"text/tabwriter"
)

// setUp tells the reader of a table what differs between the systems.
const setUp = "lockerd has a key and TLS. The other products have no TLS."

// results holds all measurements: one for each kind of work, system and round.
type results struct {
	about   string
	work    []string   // the handoffs are last
	systems []*system  // lockerd's usual set-up is first
	turns   [][][]turn // indexed by work, system and round; a system without a queue has no rounds of handoffs
}

// add adds a kind of work.
func (r *results) add(work string) {
	r.work = append(r.work, work)
	r.turns = append(r.turns, make([][]turn, len(r.systems)))
}

// median returns the middle value, or the mean of the two in the middle.
func median(values []float64) float64 {
	s := slices.Sorted(slices.Values(values))
	return (s[(len(s)-1)/2] + s[len(s)/2]) / 2
}

// medians returns the median of each figure.
func medians(turns []turn) (m turn) {
	for i := range m {
		var values []float64
		for _, t := range turns {
			values = append(values, t[i])
		}
		m[i] = median(values)
	}
	return m
}

// ratio divides our rate by the other system's, round by round, and returns the median. It compares
// within a round because other load on the machine then slows both systems about equally.
func ratio(ours, other []turn) float64 {
	var values []float64
	for i := range ours {
		values = append(values, ours[i][rate]/other[i][rate])
	}
	return median(values)
}

// print writes the ratios, and then the medians of all systems.
func (r *results) print(out io.Writer) error {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintf(w, "%s\n%s\n\nLocks per second, as ratios. Above 1, the first of the two systems is faster.\n\n", r.about, setUp)
	for _, work := range r.work {
		fmt.Fprint(w, "\t", work)
	}
	fmt.Fprintln(w)
	for i, ours := range r.systems {
		for j, other := range r.systems {
			if compared := ours.ours && !other.ours || i == 0 && j > 0; !compared {
				continue
			}
			fmt.Fprintf(w, "%s / %s", ours.name, other.name)
			for _, turns := range r.turns {
				if len(turns[j]) > 0 {
					fmt.Fprintf(w, "\t%.2f", ratio(turns[i], turns[j]))
				} else {
					fmt.Fprint(w, "\t-")
				}
			}
			fmt.Fprintln(w)
		}
	}
	fmt.Fprintln(w, "\n\t\tper second\tp50 ms\tp99 ms")
	for i, work := range r.work {
		for j, s := range r.systems {
			if len(r.turns[i][j]) > 0 {
				m := medians(r.turns[i][j])
				fmt.Fprintf(w, "%s\t%s\t%.0f\t%.2f\t%.2f\n", work, s.name, m[rate], m[p50], m[p99])
			}
		}
	}
	return w.Flush()
}
