package options

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/lockerd/lockerd/getopt"
	"github.com/lockerd/lockerd/job"
	"github.com/lockerd/lockerd/transport"
)

// maxSpelling is the length of the longest command that a warning repeats in full, in bytes.
const maxSpelling = 300

// shellCommand returns the program and arguments for a command without "--".
//
// Joining the words drops their quotes, and the command lines of IPC::Locker rely on that. Where the
// result cannot be what the user means, shellCommand restores the quotes: for the script of an
// interpreter, and for the command of an inner lockersh. Where it may be, shellCommand only warns.
func (s *Options) shellCommand(words []string) []string {
	if len(words) == 1 {
		return job.Shell(words)
	}
	s.warnOfStrayPaths(words)
	last, scripts := len(words)-1, findScripts(words)
	isInner, innerNeedsQuotes := endsWithInnerCommand(words)
	joined := slices.Clone(words)
	var damage string // what the shell does to the first word that it harms
	for i, word := range words {
		isInQuotes := func() bool { return leavesQuoteOpen(strings.Join(joined[:i], " ")) }
		isScript := scripts[i] && !isQuotedAgain(word) && !isInQuotes()
		switch {
		case isScript, i == last && innerNeedsQuotes:
			joined[i] = spelled(word)
		case damage != "": // one line is enough
		case losesBackslash(joined, i):
			damage = "removes a backslash from " + s.nameWord(words, i)
		case i == last && isInner: // the inner lockersh joins the parts again
		case strings.TrimSpace(word) == "":
			damage = "drops the empty " + position(i)
		case strings.HasPrefix(word, "#") && !isInQuotes():
			damage = "drops " + s.nameWord(words, i) + " and all after it as a comment"
		case hasApostrophe(word) && !isInQuotes():
			damage = "takes the apostrophe in " + s.nameWord(words, i) + " for a quote"
		case fallsApart(word):
			damage = "splits " + s.nameWord(words, i)
		}
	}
	if damage != "" {
		s.warnOfLostQuotes(damage, words)
	}
	return job.Shell(joined)
}

// nameWord names a word of the command in a warning. Any word may be a secret, and without a terminal, the
// warning probably goes into a mail or a public log.
func (s *Options) nameWord(words []string, i int) string {
	if s.terminal {
		return getopt.Quote(words[i])
	}
	return position(i)
}

func position(i int) string { return fmt.Sprintf("word %d of the command", i+1) }

func (s *Options) warnOfLostQuotes(effect string, words []string) {
	spelling := []string{"--"}
	if variable, _, assigns := strings.Cut(words[0], "="); assigns && !strings.Contains(variable, "/") {
		spelling = append(spelling, "env")
	}
	if s.terminal {
		for _, word := range words {
			spelling = append(spelling, spelled(word))
		}
	} else {
		spelling = append(spelling, "COMMAND...")
	}
	text := strings.Join(spelling, " ")
	if len(text) > maxSpelling || transport.Printable(text) != text {
		text = "-- " + transport.Excerpt(spelling[1]) + " ..."
	}
	s.warn("without --, the shell %s; give the whole command as one word, or keep each word whole with: %s", effect, text)
}

// Quoted returns a text as one word for the shell.
func Quoted(text string) string { return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'" }

// spelled is like Quoted, but leaves a plain word as it is.
func spelled(word string) string {
	isSpecial := func(r rune) bool { return r <= ' ' || strings.ContainsRune(special, r) }
	if word == "" || strings.ContainsFunc(word, isSpecial) {
		return Quoted(word)
	}
	return word
}

// fallsApart reports whether a shell reads a word as several words. An operator at its edge,
// or a word that is a redirection, does not count: the user has quoted these for that shell.
func fallsApart(word string) bool {
	const separators = operators + " \t"
	core := strings.Trim(word, separators)
	if target := strings.TrimLeft(core, "0123456789"); strings.IndexAny(target, "<>") == 0 {
		core = strings.TrimLeft(target, "<>"+separators)
	}
	hasSubstitution := strings.Contains(core, "$(") || strings.Contains(core, "${") || strings.Contains(core, "`")
	if size := wordSize(core); hasSubstitution && size > 0 {
		return size < len(core)
	}
	return strings.ContainsAny(unquoted(core), separators+"<>")
}

// losesBackslash reports whether the shell that reads the joined words removes a backslash from words[i].
// It keeps those in single quotes, and most in double quotes (POSIX.1-2024, Shell Command Language, 2.2).
func losesBackslash(words []string, i int) bool {
	if !strings.Contains(words[i], `\`) {
		return false
	}
	text := strings.Join(words[:i+1], " ") + " "
	start := len(text) - 1 - len(words[i])
	var quote byte
	for at := 0; at < len(text); at++ {
		switch c := text[at]; {
		case c == '\\' && (quote == 0 || quote == '"' && strings.IndexByte("$`\"\\\n", text[at+1]) >= 0):
			if at >= start {
				return true
			}
			at++
		case c == quote:
			quote = 0
		case quote == 0 && (c == '\'' || c == '"'):
			quote = c
		}
	}
	return false
}

// hasApostrophe reports whether a word opens a quote after a letter, and does not close it, as "it's" does.
// An option such as -m'text does not count.
func hasApostrophe(word string) bool {
	before, _, found := strings.Cut(word, "'")
	letter, _ := utf8.DecodeLastRuneInString(before)
	followsLetter := found && unicode.IsLetter(letter) && !strings.HasPrefix(word, "-")
	return followsLetter && leavesQuoteOpen(word)
}

// isQuotedAgain reports whether a script was quoted a second time, for the shell that gets the joined words.
func isQuotedAgain(script string) bool {
	size := wordSize(script)
	switch {
	case len(script) < 2:
		return script == "'" || script == `"`
	case strings.HasPrefix(script, "$'"):
		return true
	case script[0] == '\'' || script[0] == '"':
		// A script may begin with a quoted program, as in "$@" or "$dir/run" --now.
		isParameter := len(script) > 2 && script[:2] == `"$` && strings.Contains("@*0123456789", script[2:3])
		beginsWithProgram := 0 < size && size < len(script) && !strings.ContainsAny(script[:size], " \t\n")
		return !isParameter && !beginsWithProgram
	}
	return size == len(script) && escapesOnlySpecials(script)
}

// escapesOnlySpecials reports whether a text has backslashes, and uses them as printf %q does.
func escapesOnlySpecials(text string) bool {
	for rest := text; ; rest = rest[1:] {
		var found bool
		_, rest, found = strings.Cut(rest, `\`)
		if !found {
			return strings.Contains(text, `\`)
		}
		if rest == "" || !strings.Contains(special+" ,^", rest[:1]) {
			return false
		}
	}
}

// leavesQuoteOpen reports whether the word after a text would be inside quotes.
func leavesQuoteOpen(text string) bool { return strings.HasSuffix(unquoted(text+" ;"), "_") }

func isLockersh(word string) bool { return filepath.Base(word) == "lockersh" }

// endsWithInnerCommand reports whether the words are a call of lockersh, or a chain of such calls, whose
// whole command is the last word. Without quotes, a part of that command may escape the inner lock.
func endsWithInnerCommand(words []string) (isInner, needsQuotes bool) {
	last := words[len(words)-1]
	for depth := 0; depth < transport.MaxInside && isLockersh(words[0]); depth++ {
		var r raw
		rest, literal, err := getopt.ParseCommand(flags(&r), words[1:])
		switch {
		case err != nil || literal:
			return false, false
		case len(rest) == 0:
			isInner = r.command == last
			return isInner, isInner && strings.ContainsAny(unquoted(last), operators+" \t")
		case len(rest) == 1:
			return true, isCompound(last)
		}
		words = rest
	}
	return false, false
}

// special are the visible characters that can have a meaning for the shell.
const special = "!\"#$&'()*;<>?[\\]`{|}~"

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
