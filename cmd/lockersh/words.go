package main

import (
	"path/filepath"
	"slices"
	"strings"

	"github.com/lockerd/lockerd/getopt"
	"github.com/lockerd/lockerd/job"
	"github.com/lockerd/lockerd/transport"
)

// shellCommand returns the program and arguments for a command without "--".
//
// Joining the words drops their quotes. In "lockersh --lock a lockersh --lock b 'cd d && job'", the
// job would then run without the lock b. So shellCommand restores the quotes of an inner lockersh's
// command. Where the words may have another meaning, it only warns.
func (s *settings) shellCommand(words []string) []string {
	last := len(words) - 1
	if needsQuotes(words) {
		return job.Shell(append(words[:last:last], quoted(words[last])))
	}
	locks := func(word string) bool { return isLockersh(word) || filepath.Base(word) == "flock" }
	if inner := slices.IndexFunc(words, locks); inner >= 0 {
		if i := slices.IndexFunc(words[inner:], isCompound); i >= 0 {
			s.warn("only the first part of %s runs under the inner lock, because its quotes are lost: put -- before %s",
				getopt.Quote(words[inner+i]), transport.Excerpt(words[0]))
		}
	}
	return job.Shell(words)
}

// quoted returns a text as one word for the shell.
func quoted(text string) string { return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'" }

func isLockersh(word string) bool { return filepath.Base(word) == "lockersh" }

// needsQuotes reports whether the words are a call of lockersh, or a chain of such calls, whose
// whole command is the last word, and would fall apart without quotes.
func needsQuotes(words []string) bool {
	last := words[len(words)-1]
	for depth := 0; depth < transport.MaxInside && isLockersh(words[0]); depth++ {
		var r raw
		rest, literal, err := getopt.ParseCommand(flags(&r), words[1:])
		switch {
		case err != nil || literal:
			return false
		case len(rest) == 0:
			return r.command == last && strings.ContainsAny(unquoted(last), operators+" \t")
		case len(rest) == 1:
			return isCompound(last)
		}
		words = rest
	}
	return false
}

// operators are the characters that end a simple command of the shell.
const operators = ";&|\n"

// isCompound reports whether a shell reads a word as more than one command.
func isCompound(word string) bool {
	text := strings.NewReplacer(">&", "", "<&", "", ">|", "").Replace(unquoted(word))
	return strings.ContainsAny(strings.Trim(text, operators+" \t"), operators)
}

// unquoted returns a text for the shell with "_" in place of each quoted or escaped character.
func unquoted(text string) string {
	var quote rune
	escaped := false
	return strings.Map(func(r rune) rune {
		switch {
		case escaped:
			escaped = false
		case r == '\\' && quote != '\'':
			escaped = true
		case r == quote:
			quote = 0
		case quote != 0:
		case r == '\'' || r == '"':
			quote = r
		default:
			return r
		}
		return '_'
	}, text)
}
