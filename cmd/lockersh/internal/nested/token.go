package nested

import (
	"encoding/base64"
	"strconv"
	"strings"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/internal/holding/outer"
)

// This file encodes a hold as a token, with which a Java or Node program names its own outer hold in a nested call.

// These words of a token mark a hold with --replace, and one with --preemptible. The priority follows the latter.
const (
	replaceWord = "replace"
	preemptWord = "preemptible="
)

// Yielding says which requests can end a hold.
type Yielding struct {
	Replaceable, Preemptible bool
	Priority                 int
}

func (y Yielding) YieldsTo(o *client.Options) bool {
	return y.Replaceable && o.Replace || y.Preemptible && y.Priority < int(o.Priority)
}

// TokenOf returns a hold as one word of ASCII, which every language can pass on in every locale.
func TokenOf(h Hold) string {
	words := h.Words()
	if h.Replaceable {
		words = append(words, replaceWord)
	}
	if h.Preemptible {
		words = append(words, preemptWord+strconv.Itoa(h.Priority))
	}
	return base64.RawURLEncoding.EncodeToString([]byte(strings.Join(words, " ")))
}

// ParseTokens reads a list of tokens. Like [outer.Parse], it skips what a later version may have written.
func ParseTokens(value string) (list []Hold) {
	for token := range strings.FieldsSeq(value) {
		text, err := base64.RawURLEncoding.DecodeString(token)
		holds := outer.Parse(string(text))
		if err == nil && len(holds) == 1 {
			h := newOuterHold(holds[0])
			h.Token, h.Yielding = token, parseYielding(string(text))
			list = append(list, h)
		}
	}
	return list
}

func parseYielding(text string) (y Yielding) {
	for word := range strings.SplitSeq(text, " ") {
		number, found := strings.CutPrefix(word, preemptWord)
		priority, err := strconv.Atoi(number)
		if found && err == nil {
			y.Preemptible, y.Priority = true, priority
		}
		y.Replaceable = y.Replaceable || word == replaceWord
	}
	return y
}
