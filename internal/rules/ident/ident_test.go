package ident

import "testing"

func TestBootIsTakenApart(t *testing.T) {
	type parts struct {
		id, namespace, short       string
		named, onHost, inContainer bool
	}
	for text, want := range map[string]parts{
		"":                   {},
		"0123456789":         {id: "0123456789", short: "01234567"},
		"b/" + HostNamespace: {id: "b", namespace: HostNamespace, short: "b", onHost: true},
		"0123456789/77":      {id: "0123456789", namespace: "77", short: "01234567/77", inContainer: true},
		"b" + ByName:         {id: "b", short: "b", named: true},
	} {
		b := ParseBoot(text)
		got := parts{b.ID(), b.Namespace(), b.Short(), b.ByName(), b.OnHost(), b.InContainer()}
		if got != want {
			t.Errorf("%q: got %+v, want %+v", text, got, want)
		}
	}
}

func FuzzBootKeepsItsText(f *testing.F) {
	for _, text := range []string{"", "b", "b/", "/1", "b/1/2", "b/name"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		b := ParseBoot(text)
		if b.String() != text || b.IsZero() != (text == "") {
			t.Errorf("%q became %q", text, b)
		}
	})
}

func TestProcessesDifferOnlyInWhatBothKnow(t *testing.T) {
	p := Parse(Fields{"n", 7, 100, "b/1"})
	for q, want := range map[Fields]bool{
		{"n", 7, 100, "b/1"}: true,
		{"n", 7, 0, ""}:      true,
		{"m", 7, 100, "b/1"}: false,
		{"n", 8, 100, "b/1"}: false,
		{"n", 7, 101, "b/1"}: false,
		{"n", 7, 100, "b/2"}: false,
		{"n", 7, 100, "c/1"}: false,
	} {
		if p.MayBe(Parse(q)) != want || Parse(q).MayBe(p) != want {
			t.Errorf("%v may be %v: want %v", q, p, want)
		}
	}
}

func TestHostNamesIgnoreCaseAndAMissingDomain(t *testing.T) {
	for names, want := range map[[2]string]bool{
		{"n1", "N1"}:                         true,
		{"n1", "n1.example.com"}:             true,
		{"n1.Example.com", "N1.example.com"}: true,
		{"n1.a.example", "n1.b.example"}:     false,
		{"n1", "n10"}:                        false,
		{"", ""}:                             false,
		{"\u212a", "k"}:                      false, // Unicode folds the Kelvin sign
	} {
		if SameHost(names[0], names[1]) != want || SameHost(names[1], names[0]) != want {
			t.Errorf("%q are the same host: want %v", names, want)
		}
	}
}
