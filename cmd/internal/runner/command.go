package runner

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"regexp"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/lockerd/lockerd/internal/job"
	"github.com/lockerd/lockerd/internal/rules/shellword"
)

// storedCommand returns the command by which checkpoints and endings know the job. For plain words, that is the
// equivalent call of a shell, so that hosts of all releases continue each other's jobs.
//
// A checkpoint belongs to another command if any argument differs, or the working directory of lockersh does, after
// symbolic links are resolved. The environment is not compared. A checkpoint that records no command fits every
// command.
func (r *runner) storedCommand() []string {
	if !r.PlainWords {
		return r.argv
	}
	words := make([]string, len(r.argv))
	for i, word := range r.argv {
		words[i] = shellword.Spelled(word)
	}
	return job.Shell(words)
}

// digest identifies a command line. No argument can contain a zero byte.
func digest(argv []string) string {
	sum := sha256.Sum256([]byte(strings.Join(argv, "\x00")))
	return hex.EncodeToString(sum[:16])
}

// showCommand returns a command line as people would type it.
func showCommand(argv []string) string {
	words := make([]string, len(argv))
	for i, word := range argv {
		words[i] = quote(word)
	}
	return "`" + strings.Join(words, " ") + "`"
}

var plainWord = regexp.MustCompile(`^[\w./:@%+=,-]+$`)

// quote returns a word for a shell. The result has one line, and is safe to print.
func quote(word string) string {
	switch {
	case plainWord.MatchString(word):
		return word
	case utf8.ValidString(word) && !strings.ContainsFunc(word, func(r rune) bool { return !unicode.IsGraphic(r) }):
		return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
	}
	var b strings.Builder
	for _, c := range []byte(word) {
		switch {
		case c == '\n':
			b.WriteString(`\n`)
		case c < ' ' || c > '~' || c == '\'' || c == '\\':
			fmt.Fprintf(&b, `\%03o`, c)
		default:
			b.WriteByte(c)
		}
	}
	return "$'" + b.String() + "'"
}
