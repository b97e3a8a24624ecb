package executor

import (
	"bytes"
	"encoding/json"
	"slices"

	"github.com/lockerd/lockerd/freezer/checkpoint"
	"github.com/lockerd/lockerd/internal/rules/jsonname"
)

// MarshalJSON encodes names and paths with package jsonname, because they need not be UTF-8.
func (s CheckpointSpec) MarshalJSON() ([]byte, error) {
	type fields CheckpointSpec // without this method
	return json.Marshal(fields(s.convert(jsonname.Encode)))
}

// UnmarshalJSON reads the JSON of MarshalJSON. Unknown fields are an error.
func (s *CheckpointSpec) UnmarshalJSON(text []byte) error {
	type fields CheckpointSpec // without this method
	err := decodeStrictly(text, (*fields)(s))
	*s = s.convert(jsonname.Decode)
	return err
}

func (s CheckpointSpec) convert(name func(string) string) CheckpointSpec {
	s.Lock, s.File = name(s.Lock), name(s.File)
	return s
}

// MarshalJSON encodes names and paths with package jsonname, because they need not be UTF-8.
func (s RestartSpec) MarshalJSON() ([]byte, error) {
	type fields RestartSpec // without this method
	return json.Marshal(fields(s.convert(jsonname.Encode)))
}

// UnmarshalJSON reads the JSON of MarshalJSON. Unknown fields are an error.
func (s *RestartSpec) UnmarshalJSON(text []byte) error {
	type fields RestartSpec // without this method
	err := decodeStrictly(text, (*fields)(s))
	*s = s.convert(jsonname.Decode)
	return err
}

func (s RestartSpec) convert(name func(string) string) RestartSpec {
	s.Lock, s.File = name(s.Lock), name(s.File)
	s.Relocations = slices.Clone(s.Relocations)
	for i, r := range s.Relocations {
		s.Relocations[i] = checkpoint.Relocation{Old: name(r.Old), New: name(r.New)}
	}
	return s
}

func decodeStrictly(text []byte, v any) error {
	d := json.NewDecoder(bytes.NewReader(text))
	d.DisallowUnknownFields()
	return d.Decode(v)
}
