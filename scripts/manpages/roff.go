package main

import (
	"fmt"
	"strings"
)

// escapes protects the characters that roff would replace with typographic ones, so that a reader
// can copy commands from the page.
var escapes = strings.NewReplacer(`\`, `\e`, "-", `\-`, "'", `\(aq`, "`", `\(ga`, "~", `\(ti`, "^", `\(ha`)

// escape returns a line of text for roff. It adds the zero-width prefix \&, because roff would take a
// leading dot for a formatting command.
func escape(line string) string { return `\&` + escapes.Replace(line) }

// roff returns the page in the format of man(7).
func (h *help) roff(version string) string {
	var b strings.Builder
	fmt.Fprintf(&b, ".TH %s 1 \"\" \"lockerd %s\" \"lockerd manual\"\n.nh\n.ad l\n", strings.ToUpper(h.name), version)
	fmt.Fprintf(&b, ".SH NAME\n%s \\- %s\n", escapes.Replace(h.name), escapes.Replace(h.summary))
	for _, title := range h.titles {
		lines := h.lines[title]
		if strings.TrimSpace(strings.Join(lines, "")) == "" {
			continue
		}
		fmt.Fprintf(&b, ".SH %s\n", title)
		if title != options && title != global && title != commands {
			paragraphs(&b, lines, title == synopsis)
			continue
		}
		for _, i := range h.items(title) {
			if i.heading != "" {
				fmt.Fprintf(&b, ".SS %s\n", i.heading)
			}
			fmt.Fprintf(&b, ".TP\n\\fB%s\\fR\n%s\n", escape(i.term), escape(i.text))
		}
	}
	if list := h.commands(); len(list) > 0 {
		b.WriteString(".SH SEE ALSO\n")
		var pages []string
		for _, c := range list {
			pages = append(pages, ".BR "+escapes.Replace(h.name+"-"+c.term)+" (1)")
		}
		b.WriteString(strings.Join(pages, ",\n") + "\n")
	}
	return b.String()
}

// paragraphs writes text. Indented lines are tables or examples, so they keep their layout. roff
// joins and wraps the other lines. If flush is true, indented lines keep their line breaks, but are
// moved to the left margin.
func paragraphs(b *strings.Builder, lines []string, flush bool) {
	fixed, written, gap := false, false, false
	for _, line := range lines {
		if strings.TrimSpace(line) == "" {
			gap = written
			continue
		}
		if gap {
			b.WriteString(".PP\n")
		}
		if indented := line[0] == ' '; indented != fixed {
			fixed = indented
			b.WriteString(map[bool]string{true: ".nf\n", false: ".fi\n"}[fixed])
		}
		if flush {
			line = strings.TrimSpace(line)
		}
		b.WriteString(escape(line) + "\n")
		written, gap = true, false
	}
	if fixed {
		b.WriteString(".fi\n")
	}
}
