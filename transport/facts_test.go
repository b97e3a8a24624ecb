package transport

import (
	"reflect"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/internal/rules/fact"
)

func readFacts(lines string) (x Extras, _ *Fault) {
	for line := range strings.SplitSeq(lines, "\n") {
		key, rest := word([]byte(line))
		fault := x.take(string(key), rest)
		if fault != nil {
			return x, fault
		}
	}
	return x, nil
}

func FuzzFactsAreReadBack(f *testing.F) {
	for _, text := range []string{"", "filer:/a b\n\xff", strings.Repeat("ä", 300), "writes seen\nmount 0:1 x"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		_, _ = readFacts(text)
		writes := fact.Writes{Kind: fact.WritesSeen, Path: "/my files", Mounts: []fact.Mount{fact.NewMount("0:53", text)}, Incomplete: true}
		sent := Extras{Facts: &fact.Facts{Kept: "later_word", Pin: fact.PinWrites, Writes: writes}, Synced: &Synced{300, "b/7"}}
		got, fault := readFacts(string(sent.appendTo(nil)))
		if fault != nil || !reflect.DeepEqual(got, sent) {
			t.Errorf("got %+v, %v; want %+v", got.Facts, fault, sent.Facts)
		}
	})
}

func TestBadFactsAreRefused(t *testing.T) {
	for _, lines := range []string{
		"synced", "synced 0 b", "synced 300",
		"kept_for", "kept_for Writes", "pin_kind " + strings.Repeat("a", fact.MaxKind+1), "writes", "writes some /a", "mount 0:53",
		"writes seen " + strings.Repeat("a", fact.MaxPath+1), "writes seen\nmount 53", "writes seen\nmount 0:-1", "writes seen\nmount 0:53 ä",
		"writes seen" + strings.Repeat("\nmount 0:53", fact.MaxMounts+1),
	} {
		_, fault := readFacts(lines)
		if fault == nil {
			t.Errorf("%q is accepted", lines)
		}
	}
}
