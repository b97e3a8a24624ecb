package jsonname

import (
	"encoding/json"
	"testing"
	"unicode/utf8"
)

func TestEncode(t *testing.T) {
	for name, want := range map[string]string{
		"build":      "build",
		"café 日本":    "café 日本",
		"caf\xe9":    "caf\uefe9",
		"\xff\xfe":   "\uefff\ueffe",
		"caf\uefe9":  "caf\uefee\uefbf\uefa9", // not the result for caf\xe9
		"\uf000icon": "\uf000icon",
	} {
		if got := Encode(name); got != want {
			t.Errorf("%q: got %q, want %q", name, got, want)
		}
	}
}

// Decode restores every name after it went through Encode and JSON. So two names never get
// the same text.
func FuzzEncode(f *testing.F) {
	f.Add("build")
	f.Add("caf\xe9 \uefe9 \xee\xbe")
	f.Fuzz(func(t *testing.T, name string) {
		text := Encode(name)
		b, err := json.Marshal(text)
		if err != nil || !utf8.ValidString(text) {
			t.Fatalf("%q: got %q, error %v; want valid UTF-8", name, text, err)
		}
		var got string
		if err := json.Unmarshal(b, &got); err != nil || Decode(got) != name {
			t.Fatalf("Decode after JSON: got %q, error %v; want %q", Decode(got), err, name)
		}
	})
}
