package main

import (
	"encoding/base64"
	"strconv"
	"strings"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/internal/holding/outer"
)

// insideVariable lists the holds that the caller of --stdio has itself, and inside which it makes this call.
// Each word is the field "hold" of an event "granted": see tokenOf.
const insideVariable = "LOCKER_INSIDE"

// These words of a token mark a hold with --replace, and one with --preemptible. The priority follows the latter.
const (
	replaceWord = "replace"
	preemptWord = "preemptible="
)

// yielding says which requests can end a hold.
type yielding struct {
	replaceable, preemptible bool
	priority                 int
}

func (y yielding) yieldsTo(o *client.Options) bool {
	return y.replaceable && o.Replace || y.preemptible && y.priority < int(o.Priority)
}

// tokenOf returns a hold as one word of ASCII, which every language can pass on in every locale.
func tokenOf(h outerHold) string {
	words := h.words()
	if h.replaceable {
		words = append(words, replaceWord)
	}
	if h.preemptible {
		words = append(words, preemptWord+strconv.Itoa(h.priority))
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
			h.token, h.yielding = token, parseYielding(string(text))
			list = append(list, h)
		}
	}
	return list
}

func parseYielding(text string) (y yielding) {
	for word := range strings.SplitSeq(text, " ") {
		number, found := strings.CutPrefix(word, preemptWord)
		priority, err := strconv.Atoi(number)
		if found && err == nil {
			y.preemptible, y.priority = true, priority
		}
		y.replaceable = y.replaceable || word == replaceWord
	}
	return y
}
