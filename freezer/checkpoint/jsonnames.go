package checkpoint

import (
	"encoding/json"
	"slices"

	"github.com/lockerd/lockerd/internal/rules/jsonname"
)

// MarshalJSON encodes Name and Owner with package jsonname, because they need not be UTF-8.
func (l Lock) MarshalJSON() ([]byte, error) {
	type fields Lock // without this method
	l.Name, l.Owner = jsonname.Encode(l.Name), jsonname.Encode(l.Owner)
	return json.Marshal(fields(l))
}

// UnmarshalJSON reads the JSON of MarshalJSON.
func (l *Lock) UnmarshalJSON(text []byte) error {
	type fields Lock // without this method
	if err := json.Unmarshal(text, (*fields)(l)); err != nil {
		return err
	}
	l.Name, l.Owner = jsonname.Decode(l.Name), jsonname.Decode(l.Owner)
	return nil
}

// MarshalJSON encodes Path with package jsonname, because it need not be UTF-8.
func (f RuntimeFile) MarshalJSON() ([]byte, error) {
	type fields RuntimeFile // without this method
	f.Path = jsonname.Encode(f.Path)
	return json.Marshal(fields(f))
}

// UnmarshalJSON reads the JSON of MarshalJSON.
func (f *RuntimeFile) UnmarshalJSON(text []byte) error {
	type fields RuntimeFile // without this method
	err := json.Unmarshal(text, (*fields)(f))
	f.Path = jsonname.Decode(f.Path)
	return err
}

// MarshalJSON encodes the paths with package jsonname, because they need not be UTF-8.
func (o restoreOrder) MarshalJSON() ([]byte, error) {
	type fields restoreOrder // without this method
	return json.Marshal(fields(o.convert(jsonname.Encode)))
}

// UnmarshalJSON reads the JSON of MarshalJSON.
func (o *restoreOrder) UnmarshalJSON(text []byte) error {
	type fields restoreOrder // without this method
	err := json.Unmarshal(text, (*fields)(o))
	*o = o.convert(jsonname.Decode)
	return err
}

func (o restoreOrder) convert(path func(string) string) restoreOrder {
	o.CRIU, o.Log, o.Args = path(o.CRIU), path(o.Log), slices.Clone(o.Args)
	for i, arg := range o.Args {
		o.Args[i] = path(arg)
	}
	return o
}

// MarshalJSON encodes Path with package jsonname, because it need not be UTF-8.
func (f Fingerprint) MarshalJSON() ([]byte, error) {
	type fields Fingerprint // without this method
	f.Path = jsonname.Encode(f.Path)
	return json.Marshal(fields(f))
}

// UnmarshalJSON reads the JSON of MarshalJSON.
func (f *Fingerprint) UnmarshalJSON(text []byte) error {
	type fields Fingerprint // without this method
	err := json.Unmarshal(text, (*fields)(f))
	f.Path = jsonname.Decode(f.Path)
	return err
}

// CommandLine is a command with its arguments, which need not be UTF-8.
type CommandLine []string

// MarshalJSON encodes the words with package jsonname.
func (c CommandLine) MarshalJSON() ([]byte, error) {
	words := make([]string, len(c))
	for i, word := range c {
		words[i] = jsonname.Encode(word)
	}
	return json.Marshal(words)
}

// UnmarshalJSON reads the JSON of MarshalJSON.
func (c *CommandLine) UnmarshalJSON(text []byte) error {
	err := json.Unmarshal(text, (*[]string)(c))
	for i, word := range *c {
		(*c)[i] = jsonname.Decode(word)
	}
	return err
}

// Path is the path of a file, which need not be UTF-8.
type Path string

// MarshalText encodes the path with package jsonname.
func (p Path) MarshalText() ([]byte, error) { return []byte(jsonname.Encode(string(p))), nil }

// UnmarshalText reads the text of MarshalText.
func (p *Path) UnmarshalText(text []byte) error {
	*p = Path(jsonname.Decode(string(text)))
	return nil
}
