// Package columns prints aligned tables. Unlike text/tabwriter, it can shorten a table to fit a
// terminal, and one very long cell does not widen its whole column.
package columns

import (
	"io"
	"os"
	"slices"
	"strings"

	"github.com/rivo/uniseg"
	"golang.org/x/sys/unix"
)

const (
	// maxColumn limits the width of a column, on a terminal, in a table whose cells are not
	// shortened. A longer cell overflows its column, and shifts only the rest of its own line.
	maxColumn = 60

	// A table for a terminal is shortened to the terminal's width, but not below minScreen. No
	// cell is shortened below minColumn.
	minScreen = 80
	minColumn = 5

	gap = 2 // spaces between columns
)

// A Table collects the lines that are written to it. Tabs separate the cells of a line.
type Table struct {
	// Optional has the headings of the columns that a table drops, in this order, before it shortens a cell.
	Optional []string

	out   io.Writer
	width int
	text  strings.Builder
}

// New returns a table of at most the given width. With width 0, no cell is shortened.
func New(out io.Writer, width int) *Table { return &Table{out: out, width: width} }

// TerminalWidth returns how wide a table may be, or 0 if w is not a terminal.
func TerminalWidth(w io.Writer) int {
	f, ok := w.(*os.File)
	if !ok {
		return 0
	}
	size, err := unix.IoctlGetWinsize(int(f.Fd()), unix.TIOCGWINSZ)
	if err != nil {
		return 0
	}
	return max(int(size.Col), minScreen)
}

func (t *Table) Write(p []byte) (int, error) { return t.text.Write(p) }

// Flush prints the lines, aligned.
func (t *Table) Flush() error {
	var rows [][]string
	for line := range strings.Lines(t.text.String()) {
		rows = append(rows, strings.Split(strings.TrimSuffix(line, "\n"), "\t"))
	}
	t.text.Reset()
	if t.width > 0 {
		t.dropOptional(rows)
		fit(rows, t.width)
	}
	widths := measure(rows, func(n int) bool { return t.width > 0 || n <= maxColumn })
	var b strings.Builder
	for _, row := range rows {
		for i, cell := range row {
			b.WriteString(cell)
			if i < len(row)-1 {
				b.WriteString(strings.Repeat(" ", max(widths[i]-uniseg.StringWidth(cell), 0)+gap))
			}
		}
		b.WriteByte('\n')
	}
	_, err := io.WriteString(t.out, b.String())
	return err
}

// measure returns the width of each column's widest cell. It ignores cells for which counts(width) is
// false.
func measure(rows [][]string, counts func(width int) bool) (widths []int) {
	for _, row := range rows {
		for i, cell := range row {
			if i == len(widths) {
				widths = append(widths, 0)
			}
			if n := uniseg.StringWidth(cell); counts(n) {
				widths[i] = max(widths[i], n)
			}
		}
	}
	return widths
}

// total returns the width of a table with these columns.
func total(widths []int) int {
	sum := gap * (len(widths) - 1)
	for _, w := range widths {
		sum += w
	}
	return sum
}

func (t *Table) dropOptional(rows [][]string) {
	for _, heading := range t.Optional {
		if total(measure(rows, func(int) bool { return true })) <= t.width {
			return
		}
		i := slices.Index(rows[0], heading)
		for r, row := range rows {
			if i >= 0 && i < len(row) {
				rows[r] = slices.Delete(row, i, i+1)
			}
		}
	}
}

// fit shortens the cells of the widest columns until the table has the given width. Headings
// stay whole, and so do numbers: a part of a fence would look like another fence.
func fit(rows [][]string, width int) {
	widths := measure(rows, func(int) bool { return true })
	least := make([]int, len(widths))
	for r, row := range rows {
		for i, cell := range row {
			least[i] = max(least[i], minColumn)
			if r == 0 || strings.Trim(cell, "0123456789") == "" {
				least[i] = max(least[i], uniseg.StringWidth(cell))
			}
		}
	}
	for over := total(widths) - width; over > 0; over-- {
		widest := -1
		for i, w := range widths {
			if w > least[i] && (widest < 0 || w > widths[widest]) {
				widest = i
			}
		}
		if widest < 0 {
			break
		}
		widths[widest]--
	}
	for _, row := range rows {
		for i, cell := range row {
			row[i] = shorten(cell, widths[i])
		}
	}
}

// shorten leaves out the middle of a cell that is too wide, because names often differ only at their
// ends. It keeps a letter together with its accents.
func shorten(cell string, width int) string {
	whole := uniseg.StringWidth(cell)
	if whole <= width {
		return cell
	}
	tail := (width - 1) / 2
	headEnd, tailStart, used := 0, 0, 0
	for g := uniseg.NewGraphemes(cell); whole-used > tail && g.Next(); {
		_, tailStart = g.Positions()
		if used += g.Width(); used <= width-1-tail {
			headEnd = tailStart
		}
	}
	return cell[:headEnd] + "…" + cell[tailStart:]
}

// Pad adds spaces to a text until it has the given width on a terminal.
func Pad(text string, width int) string {
	return text + strings.Repeat(" ", max(width-uniseg.StringWidth(text), 0))
}
