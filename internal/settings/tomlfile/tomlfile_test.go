package tomlfile

import (
	"errors"
	"strings"
	"testing"

	"github.com/BurntSushi/toml"
)

var (
	noise = strings.Repeat("[{a.", 50) + "="

	valid = []string{
		"[[rule]]\r\ntake = ['a']\r\n[[rule]]",
		"rule = [\n" + strings.Repeat("{take = ['a'], b.c = 1.5},\n", 20) + "]",
		"# it's " + noise,
		`x = ["\"` + noise + `"]`,
		`x = ['\', '` + noise + `']`,
		"x = \"\"\"\n\"" + noise + `""""`,
		"x = '''\n" + noise + "'''''",
		"x" + strings.Repeat(" ", 500) + `= ""`,
	}
	excessive = []string{
		strings.Repeat("a.", 20) + "a = 1",
		strings.Repeat(`"" . `, 20) + "a = 1",
		"[" + strings.Repeat("a.", 20) + "a]",
		"[[" + strings.Repeat("a.", 20) + "a]]",
		"a = " + strings.Repeat("[", 20) + strings.Repeat("]", 20),
		"a = " + strings.Repeat("{b = 1, a.a.a.a = ", 4) + "1}}}}",
		"['" + strings.Repeat("a", 500) + "']",
	}
)

func TestOnlyExcessiveKeysAreRefused(t *testing.T) {
	for _, good := range valid {
		_, err := Decode(good, new(any))
		if err != nil {
			t.Errorf("%q: %v", good, err)
		}
		for _, bad := range excessive {
			_, err := Decode(good+"\n"+bad, new(any))
			if pe, _ := errors.AsType[toml.ParseError](err); pe.Position.Line != strings.Count(good, "\n")+2 {
				t.Errorf("%q after %q: got %v, want an error in the last line", bad, good, err)
			}
		}
	}
}

func FuzzDecode(f *testing.F) {
	for i, good := range valid {
		f.Add(good + "\n" + excessive[i%len(excessive)])
	}
	f.Fuzz(func(t *testing.T, text string) {
		meta, _ := Decode(text, new(any))
		for _, key := range meta.Keys() {
			if len(key) > 2*maxDepth+1 { // the name of a table, and a key in it
				t.Errorf("the key %v has passed", key)
			}
		}
	})
}
