package holders

import (
	"cmp"
	"fmt"
	"io"
	"strings"
)

const leftOut = "left out"

// CounterReport is the result of Counter.
type CounterReport struct {
	Counter
	Machine string          `json:"machine"`
	Columns []CounterColumn `json:"systems"`
}

// CounterColumn is the result with one locker. If Missing is not empty, it says why there is no
// result.
type CounterColumn struct {
	Title   string `json:"title"`
	Missing string `json:"missing,omitempty"`
	About   string `json:"used,omitempty"`
	Control Count  `json:"without_pauses"`
	Paused  *Count `json:"with_pauses,omitempty"`
}

// Verdict is the verdict on lockersh.
type Verdict int

const (
	Pass      Verdict = iota
	Fail              // an update was lost, or two commands ran at the same time
	Undecided         // the test is incomplete, or could not have found a fault
)

// Verdict judges lockersh alone. For a Pass, updates must also have been lost in the run that uses no
// lock. That proves that the test can detect a loss. The results of the other lockers do not affect
// the verdict.
func (r CounterReport) Verdict() (Verdict, string) {
	lost := func(c CounterColumn) (n int) {
		n = c.Control.Lost
		if c.Paused != nil {
			n += c.Paused.Lost
		}
		return n
	}
	product, control, ok := r.find()
	switch {
	case !ok:
		return Undecided, "lockersh was not tested"
	case lost(product) > 0:
		return Fail, fmt.Sprintf("lockersh lost %d updates", lost(product))
	case lost(product) < 0:
		return Undecided, "the number in lockersh's file is more than the number of increments"
	case lost(control) <= 0:
		return Undecided, "even the run without a lock lost no update, so the test proves nothing: raise --processes or --times"
	}
	for _, c := range []*Count{&product.Control, product.Paused} {
		if c != nil && c.Increments < r.Processes*r.Times {
			return Undecided, fmt.Sprintf("lockersh did %d of %d increments: %s", c.Increments, r.Processes*r.Times, c.Why)
		}
	}
	if r.Pauses > 0 && (product.Paused == nil || product.Paused.Pauses < r.Pauses) {
		return Undecided, "fewer holders were stopped than --pauses asks for"
	}
	return Pass, "lockersh lost nothing"
}

func (r CounterReport) find() (product, control CounterColumn, ok bool) {
	for _, c := range r.Columns {
		switch c.Title {
		case ourTitle:
			product, ok = c, true
		case "no lock":
			control = c
		}
	}
	return product, control, ok
}

// Print writes the report as an aligned table.
func (r CounterReport) Print(w io.Writer) error {
	fmt.Fprintf(w, "%d processes add 1 to a number in a file, %d times each, under the lock that the column names\n\n", r.Processes, r.Times)
	rows := [][]string{{""}}
	for _, c := range r.Columns {
		rows[0] = append(rows[0], c.Title)
	}
	count := func(of func(CounterColumn) *Count) {
		row := func(name string, value func(*Count) string) {
			cells := []string{"  " + name}
			for _, c := range r.Columns {
				cells = append(cells, cmp.Or(c.Missing, value(of(c))))
			}
			rows = append(rows, cells)
		}
		row("increments", func(c *Count) string { return fmt.Sprint(c.Increments) })
		row("number in the file", func(c *Count) string { return fmt.Sprint(c.Number) })
		row("lost updates", func(c *Count) string { return fmt.Sprint(c.Lost) })
		row("commands failed", func(c *Count) string { return fmt.Sprint(c.Failed) })
		row("seconds", func(c *Count) string { return fmt.Sprintf("%.1f", c.Seconds) })
	}
	rows = append(rows, []string{"holders stopped: none"})
	count(func(c CounterColumn) *Count { return &c.Control })
	if r.Pauses > 0 {
		rows = append(rows, []string{fmt.Sprintf("holders stopped for %v: %d", r.Pause, r.Pauses)})
		count(func(c CounterColumn) *Count {
			if c.Paused == nil {
				return &Count{}
			}
			return c.Paused
		})
	}
	if err := aligned(w, rows, 1); err != nil {
		return err
	}
	fmt.Fprintf(w, "\nThe test ran these systems, one after the other:\n")
	for _, c := range r.Columns {
		fmt.Fprintf(w, "  %s: %s\n", c.Title, cmp.Or(c.Missing, c.About))
	}
	fmt.Fprintf(w, "  %s\n", r.Machine)
	_, why := r.Verdict()
	_, err := fmt.Fprintf(w, `
A holder is stopped between its read and its write. The test stops both the command and
its lock client. The same happens when a laptop's lid closes, a virtual machine migrates,
a cgroup is frozen, or a job gets SIGSTOP. If only the command stops, the lock client
keeps the lock. A lease that has expired does not protect the file. A fence does (etcd:
ETCD_LOCK_REV, lockersh: LOCKER_FENCE), if the storage compares it at each write. A plain
file compares nothing.

%s
`, why)
	return err
}

// aligned writes a table. The parameter "left" says how many columns, from the first one on, are
// left-aligned. The others are right-aligned.
func aligned(w io.Writer, rows [][]string, left int) error {
	var widths []int
	for _, row := range rows {
		for i, cell := range row {
			if i == len(widths) {
				widths = append(widths, 0)
			}
			if len(row) > left || i == 0 {
				widths[i] = max(widths[i], len(cell))
			}
		}
	}
	for _, row := range rows {
		var b strings.Builder
		for i, cell := range row {
			width := widths[i]
			if i < left {
				width = -width
			}
			if i > 0 {
				b.WriteString("  ")
			}
			fmt.Fprintf(&b, "%*s", width, cell)
		}
		if _, err := fmt.Fprintln(w, strings.TrimRight(b.String(), " ")); err != nil {
			return err
		}
	}
	return nil
}

// DeathReport is the result of Death.
type DeathReport struct {
	Death
	Machine string        `json:"machine"`
	Systems []DeathSystem `json:"systems"`
}

// DeathSystem is the result with one locker. It has one row for each entry of the variable
// victims.
type DeathSystem struct {
	Title   string   `json:"title"`
	Missing string   `json:"missing,omitempty"`
	About   string   `json:"used,omitempty"`
	Rows    []Spread `json:"killed,omitempty"` // by victim: command and lock client; lock client alone; command alone
}

// Verdict judges lockersh alone.
func (r DeathReport) Verdict() (Verdict, string) {
	for _, s := range r.Systems {
		if s.Title != ourTitle {
			continue
		}
		for i, row := range s.Rows {
			if row.Beside > 0 {
				return Fail, fmt.Sprintf("%s killed: with lockersh, %d commands began while the previous one was running", victims[i].name, row.Beside)
			}
		}
		if len(s.Rows) == len(victims) {
			return Pass, "with lockersh, no command began while the previous one was running"
		}
	}
	return Undecided, "lockersh was not tested"
}

// Print writes the report as an aligned table.
func (r DeathReport) Print(w io.Writer) error {
	fmt.Fprintf(w, "A holder is killed with kill -9, %d times for each row. The test measures the time until the next command begins.\n\n", r.Runs)
	rows := [][]string{{"killed", "locked by", "p50 ms", "p99 ms", "max ms", "overlaps previous command"}}
	for i, v := range victims {
		for _, s := range r.Systems {
			row := []string{v.name, s.Title, s.Missing}
			if i < len(s.Rows) {
				x := s.Rows[i]
				row = []string{v.name, s.Title, fmt.Sprintf("%.1f", x.P50), fmt.Sprintf("%.1f", x.P99), fmt.Sprintf("%.1f", x.Max), fmt.Sprintf("%d of %d", x.Beside, x.Runs)}
			}
			rows = append(rows, row)
		}
	}
	if err := aligned(w, rows, 2); err != nil {
		return err
	}
	if ratios := r.ratios(); len(ratios) > 0 {
		fmt.Fprintf(w, "\nRatios of this run's medians:\n%s\n", strings.Join(ratios, "\n"))
	}
	fmt.Fprintf(w, "\nThe test ran these systems, one after the other:\n")
	for _, s := range r.Systems {
		fmt.Fprintf(w, "  %s: %s\n", s.Title, cmp.Or(s.Missing, s.About))
	}
	fmt.Fprintf(w, "  %s\n", r.Machine)
	_, why := r.Verdict()
	_, err := fmt.Fprintf(w, `
The holder asks one server, and the next client asks the next one. All servers run on this
host, so lockerd sees the end of the holder's process. It cannot see that on a host that
is down: there, a lock of lockersh stays held until lockctl forget, unless it has
--failover or --lease.
All times include the start of the next command.

%s
`, why)
	return err
}

func (r DeathReport) ratios() []string {
	var product DeathSystem
	for _, s := range r.Systems {
		if s.Title == ourTitle {
			product = s
		}
	}
	var lines []string
	for i, v := range victims {
		for _, s := range r.Systems {
			if s.Title == product.Title || i >= len(s.Rows) || i >= len(product.Rows) || product.Rows[i].P50 <= 0 {
				continue
			}
			lines = append(lines, fmt.Sprintf("  %s killed: %s takes %.1f times as long as lockersh", v.name, s.Title, s.Rows[i].P50/product.Rows[i].P50))
		}
	}
	return lines
}
