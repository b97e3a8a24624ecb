package console

import (
	"cmp"
	"fmt"
	"html/template"
	"net/url"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/lockerd/lockerd/internal/settings/explain"
	"github.com/lockerd/lockerd/transport"
)

// A page shows at most so many characters of a name, and of other text from users, such as a command.
const maxName, maxPhrase = 48, 120

// helpers are the functions of the templates.
var helpers = template.FuncMap{
	"text":    shortName,
	"name":    func(s string) string { return shortName(transport.FromUTF8(s)) },
	"phrase":  func(s string) string { return elide(s, maxPhrase) },
	"bytes":   transport.FromUTF8,
	"path":    func(s string) string { return transport.Printable(transport.FromUTF8(s)) },
	"one":     func(r *jobRow) []jobRow { return []jobRow{*r} },
	"whole":   transport.Printable,
	"user":    func(p *party) string { return shortName(cmp.Or(p.User, p.Owner)) },
	"lockURL": lockURL,
	"poolURL": func(name string) string { return "/console/pools?pool=" + url.QueryEscape(name) },
	"plusOne": func(n int) int { return n + 1 },
	"span":    func(ms int64) span { return span(ms) },
	"hostURL": hostURL,
	"since":   func(t time.Time) span { return span(time.Since(t).Milliseconds()) },
}

func lockURL(name string) string { return "/console/lock?name=" + url.QueryEscape(name) }

// span is a duration in milliseconds. It prints its two largest units.
type span int64

func (d span) String() string {
	switch s := max(d, 0) / 1000; {
	case s < 60:
		return fmt.Sprintf("%d s", s)
	case s < 3600:
		return fmt.Sprintf("%d min %d s", s/60, s%60)
	case s < 86400:
		return fmt.Sprintf("%d h %d min", s/3600, s%3600/60)
	default:
		return fmt.Sprintf("%d d %d h", s/86400, s%86400/3600)
	}
}

func shortName(s string) string { return elide(s, maxName) }

// listOf names some locks in a sentence, and counts those for which it has no room.
func listOf(locks []string) string {
	list := describe(locks, 2*maxNames, shortName)
	if list.More > 0 {
		list.Rows = append(list.Rows, fmt.Sprint(list.More, " more"))
	}
	return joined(list.Rows)
}

// joined returns a text such as "a, b and c".
func joined(parts []string) string {
	if last := len(parts) - 1; last > 0 {
		return strings.Join(parts[:last], ", ") + " and " + parts[last]
	}
	return strings.Join(parts, "")
}

// partOf names what a hold has of a lock: some slots, or with none the lock itself.
func partOf(lock string, slots []uint32) string {
	if len(slots) == 0 {
		return shortName(lock)
	}
	return elide(explain.NamedSlots(explain.SlotRanges(slots)), maxPhrase) + " of " + shortName(lock)
}

// elide makes a text printable. Of a text with more than n characters it leaves out the middle, because long names often
// differ only at their ends.
func elide(s string, n int) string {
	if utf8.RuneCountInString(s) > n {
		characters := strings.Split(s, "") // unlike []rune, this keeps the bytes that are not UTF-8
		s = strings.Join(characters[:(n-1)/2], "") + "…" + strings.Join(characters[len(characters)-n/2:], "")
	}
	return transport.Printable(s)
}

// shorten cuts a text after at most n bytes, between two characters.
func shorten(s string, n int) string {
	if len(s) <= n {
		return s
	}
	end := n
	for end > n-utf8.UTFMax && end > 0 && !utf8.RuneStart(s[end]) {
		end--
	}
	return s[:end] + "…"
}

// some is a list that was truncated for display.
type some[T any] struct {
	Rows []T
	More int // how many are left out

	Skipped int    // how many are on earlier pages
	Pager   *pager // nil unless the list has several pages
}

func first[T any](list []T, n int) some[T] {
	n = min(n, len(list))
	return some[T]{Rows: list[:n], More: len(list) - n}
}

// describe truncates a list to n elements, and converts each of them to a row.
func describe[A, B any](list []A, n int, convert func(A) B) some[B] {
	head := first(list, n)
	out := some[B]{More: head.More}
	for _, v := range head.Rows {
		out.Rows = append(out.Rows, convert(v))
	}
	return out
}
