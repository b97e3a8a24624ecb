package nested

import (
	"encoding/base64"
	"fmt"
	"hash/crc32"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/holding/outer"
)

// This file encodes a hold as a token, with which a Java or Node program names its own outer hold in a nested call.

// These words of a token mark a hold with --replace, and one with --preemptible. The priority follows the latter.
// Both kinds of hold list their locks after locksWord.
const (
	replaceWord = "replace"
	preemptWord = "preemptible="
	locksWord   = "locks="
)

// moveWord precedes Hold.MoveAfter, in milliseconds.
const moveWord = "move_after="

// Yielding says which requests can end a hold.
type Yielding struct {
	Replaceable, Preemptible bool
	Priority                 int
	Locks                    string // see Checksums
}

// Checksums stands for a list of lock names, which might be too long for a token.
func Checksums(locks ...string) string {
	var list []byte
	for _, name := range locks {
		list = fmt.Appendf(list, "%08x,", crc32.ChecksumIEEE([]byte(name)))
	}
	return string(list)
}

// YieldsTo reports whether a request can end the hold, in order to get one of its locks.
func (y Yielding) YieldsTo(o *locker.Options) bool {
	outranks := y.Replaceable && o.Replace || y.Preemptible && y.Priority < int(o.Priority)
	return outranks && slices.ContainsFunc(o.Locks, func(name string) bool { return strings.Contains(y.Locks, Checksums(name)) })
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
	if h.Replaceable || h.Preemptible {
		words = append(words, locksWord+h.Locks)
	}
	if h.MoveAfter != 0 {
		words = append(words, moveWord+strconv.FormatInt(h.MoveAfter.Milliseconds(), 10))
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
			h.Token, h.Yielding, h.MoveAfter = token, parseYielding(string(text)), parseMoveAfter(string(text))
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
		if locks, found := strings.CutPrefix(word, locksWord); found {
			y.Locks = locks
		}
		y.Replaceable = y.Replaceable || word == replaceWord
	}
	return y
}

func parseMoveAfter(text string) time.Duration {
	for word := range strings.SplitSeq(text, " ") {
		number, found := strings.CutPrefix(word, moveWord)
		ms, err := strconv.ParseUint(number, 10, 32)
		if found && err == nil {
			return time.Duration(ms) * time.Millisecond
		}
	}
	return 0
}
