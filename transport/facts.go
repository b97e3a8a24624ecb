package transport

import "github.com/lockerd/lockerd/internal/rules/fact"

// unlistedMount is the value of the setting mount that stands for fact.Writes.Incomplete.
const unlistedMount = "?"

// appendFacts needs no feature: a server that ignores these settings goes by the text of the request.
func appendFacts(dst []byte, f *fact.Facts) []byte {
	if f == nil {
		return dst
	}
	if f.Kept != "" {
		dst = appendLine(dst, "kept_for", string(f.Kept))
	}
	if f.Pin != "" {
		dst = appendLine(dst, "pin_kind", string(f.Pin))
	}
	if f.Writes.Kind != "" {
		dst = appendLine(dst, "writes", string(f.Writes.Kind), f.Writes.Path)
	}
	for _, m := range f.Writes.Mounts {
		dst = appendLine(dst, "mount", m.Device, m.Source)
	}
	if f.Writes.Incomplete {
		dst = appendLine(dst, "mount", unlistedMount)
	}
	return dst
}

// Stated returns x.Facts, or the zero value.
func (x *Extras) Stated() fact.Facts {
	if x.Facts == nil {
		return fact.Facts{}
	}
	return *x.Facts
}

func (x *Extras) takeFact(key string, rest []byte) (fault *Fault) {
	f := x.Stated()
	first, more := word(rest)
	switch {
	case key == "kept_for":
		f.Kept, fault = factKind[fact.Kept](key, rest)
	case key == "pin_kind":
		f.Pin, fault = factKind[fact.Pin](key, rest)
	case key == "writes":
		f.Writes.Kind = fact.WritesKind(first)
		f.Writes.Path, fault = freeText("the path of writes", more, fact.MaxPath)
	case f.Writes.Kind == "":
		return Faultf(WordBadRequest, "mount needs the setting writes before it")
	case string(first) == unlistedMount:
		f.Writes.Incomplete = true
	default:
		f.Writes.Mounts = append(f.Writes.Mounts, fact.Mount{Device: string(first), Source: firstWord(more)})
	}
	if key == "writes" || key == "mount" {
		err := f.Writes.Check()
		if err != nil {
			return Faultf(WordBadRequest, "%v", err)
		}
	}
	x.Facts = &f
	return fault
}

func factKind[T ~string](key string, rest []byte) (T, *Fault) {
	kind, fault := kindWord(key, rest, fact.MaxKind)
	if kind == "" && fault == nil {
		fault = Faultf(WordBadRequest, "%s needs a word", key)
	}
	return T(kind), fault
}
