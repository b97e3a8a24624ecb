package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strings"

	"github.com/lockerd/lockerd/jepsen/internal/check"
	"github.com/lockerd/lockerd/jepsen/internal/run"
)

// cmdTable prints stored runs as a Markdown table of workloads and faults. Each cell has the
// seeds of its runs, in bold for runs that did not pass.
func cmdTable(_ context.Context, args []string, out io.Writer) (int, error) {
	fs := newFlags("table", "[OPTION]... RUN...", out)
	sumOnly := fs.Bool("sum", false, "print only the total figures, without the table")
	if err := parse(fs, args, 1, maxStored); err != nil {
		return exitPass, err
	}
	cells := map[string]map[string][]string{} // the seeds, by faults and workload
	workloads, commits := map[string]bool{}, map[string]bool{}
	var sum run.Summary
	var left []string // reasons why runs are left out
	for _, dir := range fs.Args() {
		c, err := run.LoadConfig(dir)
		if errors.Is(err, run.ErrNoRun) && fs.NArg() > 1 {
			left = append(left, err.Error()) // store/* also matches other directories
			continue
		}
		if err != nil {
			return exitHarness, err
		}
		results, err := run.LoadResults(dir)
		if errors.Is(err, os.ErrNotExist) {
			left = append(left, dir+" has no verdict: the run was interrupted, or has not ended yet")
			continue
		}
		if err != nil {
			return exitHarness, err
		}
		s, err := run.LoadSummary(dir)
		if err != nil {
			return exitHarness, err
		}
		sum.Add(s)
		cell := fmt.Sprint(c.Seed)
		if check.Overall(results) != check.Pass {
			cell = "**" + cell + "**"
		}
		row := strings.Join(c.Nemesis, " ")
		if cells[row] == nil {
			cells[row] = map[string][]string{}
		}
		cells[row][c.Workload] = append(cells[row][c.Workload], cell)
		workloads[c.Workload], commits[c.Commit] = true, true
	}
	for _, why := range left {
		fmt.Fprintf(out, "left out: %s\n", why)
	}
	if sum.Runs == 0 {
		return exitHarness, errNoRuns
	}
	if len(left) > 0 {
		fmt.Fprintln(out)
	}
	if *sumOnly {
		fmt.Fprintf(out, "%v; commits %s\n", sum, strings.Join(slices.Sorted(maps.Keys(commits)), ", "))
		return exitPass, nil
	}
	columns := slices.Sorted(maps.Keys(workloads))
	fmt.Fprintf(out, "| faults | %s |\n|---|%s\n", strings.Join(columns, " | "), strings.Repeat("---|", len(columns)))
	for _, row := range slices.Sorted(maps.Keys(cells)) {
		fmt.Fprintf(out, "| %s |", cmp.Or(row, "none"))
		for _, w := range columns {
			fmt.Fprintf(out, " %s |", strings.Join(cells[row][w], " "))
		}
		fmt.Fprintln(out)
	}
	fmt.Fprintf(out, "\n%v; commits %s.\n", sum, strings.Join(slices.Sorted(maps.Keys(commits)), ", "))
	return exitPass, nil
}
