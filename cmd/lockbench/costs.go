package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
)

// costs measures what holding and waiting cost, beside the programs of another release.
type costs struct {
	baseline string
	parts    []string
	waiters  []int
	tasks    int
	runs     int
	holders  int
	holds    int
	idle     time.Duration
}

// A costPart measures some rows. Each build is a folder of programs: ours, and then the baseline if there is one.
type costPart struct {
	name    string
	measure func(m *costs, ctx context.Context, builds []string, r *costsResult) error
}

var costParts = []costPart{
	{"job", (*costs).measureJob},
	{"handover", (*costs).measureHandOver},
	{"waiters", (*costs).measureWaiters},
	{"holders", (*costs).measureHolders},
	{"memory", (*costs).measureMemory},
	{"pairs", (*costs).measurePairs},
}

func costPartNames() (names []string) {
	for _, part := range costParts {
		names = append(names, part.name)
	}
	return names
}

func (p *program) costsCommand() *cobra.Command {
	var m costs
	c := &cobra.Command{
		Use:   "costs",
		Short: "Measure what holding and waiting cost, beside another release",
		Long: `The programs beside lockerd are measured, and with --baseline those of another
folder too. Each folder gets a cluster of its own. Where times are compared, the two
take turns.

Jobs use a cluster as lockctl init sets it up. Waiters run under a limit of tasks of
their own, and only as many are started as fit below it. Linux has no such limit for
root, so root's waiters run as an unused user id.`,
	}
	f := c.Flags()
	f.StringVar(&m.baseline, "baseline", "", "also measure the programs in this `folder`")
	f.StringSliceVar(&m.parts, "parts", costPartNames(), "measure only these `parts`")
	f.IntSliceVar(&m.waiters, "waiters", []int{100, 1000}, "measure queues of these `lengths`")
	f.IntVar(&m.tasks, "tasks", 10_000, "allow the waiters this `many` tasks")
	f.IntVar(&m.runs, "runs", 100, "time this `many` starts, hand-overs and runs of pairs")
	f.IntVar(&m.holders, "holders", 8000, "connect this `many` idle holders without a node")
	f.IntVar(&m.holds, "holds", 200_000, "measure a server's memory with this `many` holds")
	f.DurationVar(&m.idle, "idle", 15*time.Second, "measure idle costs for this `long`")
	return p.bind(c, &m)
}

// Bounds of the options of costs.
const (
	maxWaiters = 10_000
	maxHolders = 100_000
	minTasks   = 100
	maxTasks   = 1 << 22 // PID_MAX_LIMIT: see proc_sys_kernel(5)
)

func (m *costs) validate() error {
	err := errors.Join(inRange("tasks", m.tasks, minTasks, maxTasks), inRange("runs", m.runs, 1, maxRuns), inRange("idle", m.idle, time.Millisecond, maxTime))
	err = errors.Join(err, inRange("holders", m.holders, 1, maxHolders), inRange("holds", m.holds, 1, maxHolds))
	for _, n := range m.waiters {
		err = errors.Join(err, inRange("waiters", n, 1, maxWaiters))
	}
	for _, name := range m.parts {
		if !slices.Contains(costPartNames(), name) {
			return fmt.Errorf("--parts %q: the parts are %s", name, strings.Join(costPartNames(), ", "))
		}
	}
	return err
}

func (m *costs) run(ctx context.Context, p *program) (result, error) {
	ours := p.lockerd
	if ours == "" {
		self, err := os.Executable()
		if err != nil {
			return nil, fmt.Errorf("find the programs: %w", err)
		}
		ours = self
	}
	builds := []string{filepath.Dir(ours)}
	if m.baseline != "" {
		builds = append(builds, m.baseline)
	}
	for i, dir := range builds {
		var err error
		builds[i], err = filepath.Abs(dir)
		if err != nil {
			return nil, err
		}
	}
	r := &costsResult{}
	for _, part := range costParts {
		if !slices.Contains(m.parts, part.name) {
			continue
		}
		err := part.measure(m, ctx, builds, r)
		if err != nil && len(r.Rows) > 0 {
			return nil, unfinished{err, r}
		}
		if err != nil {
			return nil, err
		}
	}
	return r, nil
}

type costsResult struct {
	Rows []*costRow `json:"rows"`
}

// costRow is one cost. Less is better, unless the name says otherwise.
type costRow struct {
	Name     string   `json:"name"`
	Value    float64  `json:"value"`
	Baseline *float64 `json:"baseline,omitempty"`
}

// add notes the value of a row for one of the builds, by its index.
func (r *costsResult) add(name string, build int, value float64) {
	i := slices.IndexFunc(r.Rows, func(row *costRow) bool { return row.Name == name })
	if i < 0 {
		i, r.Rows = len(r.Rows), append(r.Rows, &costRow{Name: name})
	}
	if build == 0 {
		r.Rows[i].Value = value
	} else {
		r.Rows[i].Baseline = &value
	}
}

func (r *costsResult) table() [][]any {
	rows := [][]any{{"", "measured"}}
	for _, row := range r.Rows {
		cells := []any{row.Name, fmt.Sprintf("%.2f", row.Value)}
		if row.Baseline != nil {
			rows[0] = []any{"", "measured", "baseline", "ratio"}
			cells = append(cells, fmt.Sprintf("%.2f", *row.Baseline), fmt.Sprintf("%.2f", row.Value / *row.Baseline))
		}
		rows = append(rows, cells)
	}
	return rows
}

func (*costsResult) missed() []string { return nil }
