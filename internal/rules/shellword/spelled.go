package shellword

import "strings"

// This file writes words for a shell that a program starts. They may be unsafe to print. Checkpoints know their
// command by such text, so the spelling of a word must never change.

// special are the visible characters that can have a meaning for the shell.
const special = "!\"#$&'()*;<>?[\\]`{|}~"

// Quoted returns a text as one word for the shell.
func Quoted(text string) string { return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'" }

// Spelled is like Quoted, but leaves a plain word as it is, and an assignment an assignment.
func Spelled(word string) string {
	switch {
	case !NeedsQuotes(word):
		return word
	case SetsVariable(word):
		name, value, _ := strings.Cut(word, "=")
		return name + "=" + Quoted(value)
	}
	return Quoted(word)
}

// NeedsQuotes reports whether the shell may split, drop or change a word.
func NeedsQuotes(word string) bool {
	return word == "" || strings.ContainsFunc(word, func(r rune) bool { return r <= ' ' || strings.ContainsRune(special, r) })
}

// SetsVariable reports whether a word has the form NAME=VALUE, with a name that the shell accepts.
func SetsVariable(word string) bool {
	const digits, letters = "0123456789", "_abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ"
	return strings.IndexAny(word, letters) == 0 && strings.HasPrefix(strings.TrimLeft(word, letters+digits), "=")
}
