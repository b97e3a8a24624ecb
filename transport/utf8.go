package transport

import (
	"slices"

	"github.com/lockerd/lockerd/internal/rules/jsonname"
)

// ToUTF8 returns a name of any bytes in a form that JSON can carry. Each byte that is not valid
// UTF-8 becomes a private-use character from U+EF80 to U+EFFF. A name in UTF-8 stays as it is,
// unless it already contains one of these characters: the bytes of that character are then encoded
// in the same way. [FromUTF8] turns the result back into the same name.
func ToUTF8(name string) string { return jsonname.Encode(name) }

// FromUTF8 returns the name from which [ToUTF8] made the text.
func FromUTF8(text string) string { return jsonname.Decode(text) }

// ListToUTF8 applies [ToUTF8] to a copy of the list.
func ListToUTF8(names []string) []string { return convertAll(names, ToUTF8) }

// ListFromUTF8 applies [FromUTF8] to a copy of the list.
func ListFromUTF8(texts []string) []string { return convertAll(texts, FromUTF8) }

func convertAll(list []string, f func(string) string) []string {
	list = slices.Clone(list)
	for i, s := range list {
		list[i] = f(s)
	}
	return list
}
