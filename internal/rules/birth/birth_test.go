package birth

import (
	"testing"

	"github.com/lockerd/lockerd/internal/rules/ident"
)

func TestBirthShowsOnlyWhetherTheScopeIsOurs(t *testing.T) {
	const host, pod = "secret/" + ident.HostNamespace, "secret/77"
	own := Of(ident.Parse(ident.Fields{Start: 5, Boot: pod}))
	for _, b := range []Birth{own, {5, Tag(host), "77"}} {
		b = Parse(b.String())
		if b.Start != 5 || !b.In(pod) || !b.Outside(host) || !b.Outside("secret/78") || !b.Outside("other/77") || b.Outside("") {
			t.Errorf("%v is not of %s alone", b, pod)
		}
	}
	if unknown := Parse(""); unknown.In(pod) || unknown.Outside(pod) {
		t.Error("an empty birth says something")
	}
}

func FuzzParse(f *testing.F) {
	for _, text := range []string{"", "1.ab", "1.ab.77", "x", "1.", "1..2"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if b := Parse(text); Parse(b.String()) != b {
			t.Errorf("%q: %+v changes when it is written and read", text, b)
		}
	})
}
