package main

import (
	"encoding/base64"
	"slices"
	"strings"

	"github.com/lockerd/lockerd/internal/holding/outer"
)

// insideVariable lists the holds that the caller of --stdio has itself, and inside which it makes this call.
// Each word is the field "hold" of an event "granted": see tokenOf.
const insideVariable = "LOCKER_INSIDE"

// replaceWord marks a hold with --replace in its token.
const replaceWord = "replace"

// tokenOf returns a hold as one word of ASCII, which every language can pass on in every locale.
func tokenOf(h outerHold, replaceable bool) string {
	words := h.words()
	if replaceable {
		words = append(words, replaceWord)
	}
	return base64.RawURLEncoding.EncodeToString([]byte(strings.Join(words, " ")))
}

// callerHolds reads a value of insideVariable. Like [outer.Parse], it skips what a later version may have written.
func callerHolds(value string) (list []outerHold) {
	for token := range strings.FieldsSeq(value) {
		text, err := base64.RawURLEncoding.DecodeString(token)
		holds := outer.Parse(string(text))
		if err == nil && len(holds) == 1 {
			h := newOuterHold(holds[0])
			h.token, h.replaceable = token, slices.Contains(strings.Split(string(text), " "), replaceWord)
			list = append(list, h)
		}
	}
	return list
}
