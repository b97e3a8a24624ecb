package main

import (
	"encoding/json"
	"fmt"
	"text/tabwriter"

	"github.com/lockerd/lockerd/internal/test/loadgen"
)

// cell formats a value for a table. A spread fills three columns.
func cell(v any) string {
	switch v := v.(type) {
	case loadgen.Spread:
		return cell(v.P50) + "\t" + cell(v.P99) + "\t" + cell(v.Worst)
	case loadgen.Millis:
		switch f := v.Float(); {
		case f >= 100:
			return fmt.Sprintf("%.0f", f)
		case f >= 10:
			return fmt.Sprintf("%.1f", f)
		default:
			return fmt.Sprintf("%.2f", f)
		}
	case bool:
		if v {
			return "yes"
		}
		return "no"
	}
	return fmt.Sprint(v)
}

// result is what a measurement has found.
type result interface {
	table() [][]any   // for people: a row of column names, then the rows of values
	missed() []string // a message for each goal that was not met
}

// report prints a result, as JSON or as a table.
func (p *program) report(r result) error {
	if p.json {
		e := json.NewEncoder(p.out)
		e.SetIndent("", "  ")
		return e.Encode(r)
	}
	w := tabwriter.NewWriter(p.out, 0, 0, 2, ' ', tabwriter.AlignRight)
	for _, row := range r.table() {
		for _, c := range row {
			fmt.Fprint(w, cell(c), "\t")
		}
		fmt.Fprintln(w)
	}
	return w.Flush()
}
