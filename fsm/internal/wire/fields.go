package wire

// Fields writes or reads the fields of a command. Unlike the optional fields with tags, they are always there.
type Fields struct {
	Written []byte
	Reads   bool
	Kind    byte // of the command that is being read
	Reader  Reader
}

// AppendFields writes the fields of v that list names.
func AppendFields[T any](b []byte, v T, list func(*T, *Fields)) []byte {
	f := Fields{Written: b}
	list(&v, &f)
	return f.Written
}

// ReadFields reads the result of [AppendFields].
func ReadFields[T any](r *Reader, list func(*T, *Fields)) (v T) {
	f := Fields{Reads: true, Reader: *r}
	list(&v, &f)
	*r = f.Reader
	return v
}

// Field is a field with its own functions for writing and reading.
func Field[T any](f *Fields, v *T, write func([]byte, T) []byte, read func(*Reader) T) {
	if f.Reads {
		*v = read(&f.Reader)
	} else {
		f.Written = write(f.Written, *v)
	}
}

// ListField is a count and that many items, of which each takes at least size bytes.
func ListField[T any](f *Fields, v *[]T, bound, size int, what string, item func(*T)) {
	n := len(*v)
	Field(f, &n, AppendNumber, func(r *Reader) int { return r.Count(bound, size, what) })
	if f.Reads && n > 0 {
		*v = make([]T, n)
	}
	for i := range *v {
		item(&(*v)[i])
	}
}

// AppendNumber writes a number as a uvarint.
func AppendNumber[T ~uint8 | ~uint32 | ~uint64 | ~int](b []byte, v T) []byte {
	return AppendUvarints(b, uint64(v))
}

// NumberField is a number without a limit.
func NumberField[T ~uint64](f *Fields, v *T) {
	Field(f, v, AppendNumber, func(r *Reader) T { return T(r.Uvarint()) })
}

// BoundedField is a number that is at most bound.
func BoundedField[T ~uint8 | ~uint32 | ~uint64](f *Fields, v *T, bound T, what string) {
	Field(f, v, AppendNumber, func(r *Reader) T { return T(r.UpTo(uint64(bound), what)) })
}

// ByteField is one byte.
func ByteField[T ~uint8](f *Fields, v *T) {
	Field(f, v, func(b []byte, v T) []byte { return append(b, byte(v)) }, func(r *Reader) T { return T(r.Byte()) })
}

// Flag is a byte that is 0 or 1.
func (f *Fields) Flag(v *bool) { Field(f, v, AppendBool, (*Reader).Bool) }

// ID is an id: see [AppendID].
func (f *Fields) ID(v *[16]byte) { Field(f, v, AppendID, (*Reader).ID) }

// Text is a text that [CheckText] allows.
func (f *Fields) Text(v *string, bound int, what string) {
	Field(f, v, AppendString, func(r *Reader) string { return r.Text(bound, what) })
}

// String is a text that may have control characters.
func (f *Fields) String(v *string, bound int, what string) {
	Field(f, v, AppendString, func(r *Reader) string { return r.String(bound, what) })
}

// Blob is at most bound bytes of any value.
func (f *Fields) Blob(v *[]byte, bound int, what string) {
	Field(f, v, AppendString, func(r *Reader) []byte { return r.Blob(bound, what) })
}

// Nonce is 16 bytes without a length.
func (f *Fields) Nonce(v *[16]byte) {
	for i := range v {
		ByteField(f, &v[i])
	}
}

// ByKind is a flag that takes no byte, because the command has another kind if it is set.
func (f *Fields) ByKind(kind byte, v *bool) {
	if f.Reads {
		*v = f.Kind == kind
	}
}
