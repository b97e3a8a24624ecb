package getopt

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/spf13/pflag"

	"github.com/lockerd/lockerd/internal/settings/timespan"
)

// Set sets a flag to a value from the command line or from any other source. Numbers are decimal,
// even with leading zeros, and lists may have blanks or line ends between their entries. The error
// quotes the value, and says what the flag accepts.
func Set(fs *pflag.FlagSet, f *pflag.Flag, value string) error {
	kind := f.Value.Type()
	text, err := normalize(kind, value)
	if value == "" && f.Annotations[emptyList] != nil {
		err = nil
	}
	if err == nil {
		if err = fs.Set(f.Name, text); err == nil {
			return nil
		}
	}
	if w, ok := accepted[kind]; ok {
		return fmt.Errorf("%s: wants %s", Quote(value), w)
	}
	var invalid *pflag.InvalidValueError
	if errors.As(err, &invalid) {
		err = invalid.Unwrap() // without pflag's text, which names the option again
	}
	return fmt.Errorf("%s: %w", Quote(value), err)
}

// emptyList is the annotation that [AllowEmptyList] sets.
const emptyList = "empty list"

// AllowEmptyList makes [Set] accept "" for the named list flags. That value adds no entry.
func AllowEmptyList(fs *pflag.FlagSet, names ...string) {
	for _, name := range names {
		_ = fs.SetAnnotation(name, emptyList, []string{}) // fails only for an unknown name
	}
}

// accepted describes the valid values of each type of pflag, for error messages.
var accepted = map[string]string{
	"bool":        "true or false",
	"int":         "a whole number",
	"int64":       "a whole number",
	"uint":        "a whole number, 0 or more",
	"uint64":      "a whole number, 0 or more",
	"uint32":      "a whole number, 0 or more",
	"intSlice":    "whole numbers separated by commas",
	"stringSlice": "words separated by commas",
}

var errEmpty = errors.New("it is empty")

// normalize rewrites a value so that pflag reads it correctly. pflag itself reads 010 as 8, keeps
// blanks, and knows fewer ways to write a time.
func normalize(kind, value string) (string, error) {
	if isInteger(kind) {
		return decimal(strings.TrimSpace(value))
	}
	switch kind {
	case "bool":
		return strings.ToLower(strings.TrimSpace(value)), nil
	case "duration":
		d, err := timespan.Parse(value)
		return d.String(), err
	case "string":
		return strings.TrimSpace(value), nil
	case "intSlice", "stringSlice":
		words := Fields(value)
		if len(words) == 0 {
			return "", errEmpty
		}
		for i, w := range words {
			if kind == "stringSlice" {
				words[i] = `"` + strings.ReplaceAll(w, `"`, `""`) + `"` // RFC 4180, as pflag reads it
				continue
			}
			var err error
			if words[i], err = decimal(w); err != nil {
				return "", err
			}
		}
		return strings.Join(words, ","), nil
	}
	return value, nil
}

// isInteger reports whether kind is one of pflag's types for a single whole number.
func isInteger(kind string) bool {
	kind = strings.TrimRight(kind, "0123456789")
	return kind == "int" || kind == "uint"
}

func decimal(text string) (string, error) {
	if n, err := strconv.ParseUint(text, 10, 64); err == nil {
		return strconv.FormatUint(n, 10), nil
	}
	n, err := strconv.ParseInt(text, 10, 64)
	return strconv.FormatInt(n, 10), err
}

// Command is the part of *cobra.Command that [Decimal] needs. With this interface, getopt need not
// import cobra, which most of our programs do not use.
type Command[C any] interface {
	Flags() *pflag.FlagSet
	PersistentFlags() *pflag.FlagSet
	Commands() []C
}

// Decimal makes the integer options of a command and its subcommands read 010 as 10, and makes
// their durations read times as [Seconds] does. It is for programs that let cobra parse the command
// line, and so do not use [Set].
func Decimal[C Command[C]](c C) {
	for _, fs := range []*pflag.FlagSet{c.Flags(), c.PersistentFlags()} {
		fs.VisitAll(func(f *pflag.Flag) {
			if kind := f.Value.Type(); isInteger(kind) || kind == "duration" {
				f.Value = normalizedValue{f.Value}
			}
		})
	}
	for _, sub := range c.Commands() {
		Decimal(sub)
	}
}

type normalizedValue struct{ pflag.Value }

func (v normalizedValue) Set(text string) error {
	if strings.HasPrefix(text, "0x") { // hexadecimal stays allowed: unlike 010, 0x10 has only one meaning
		return v.Value.Set(text)
	}
	text, err := normalize(v.Type(), text)
	if err != nil {
		return err
	}
	return v.Value.Set(text)
}

// RefuseEmpty returns an error if an option was given with an empty text or an empty list. Such a
// value usually comes from a shell variable that is not set, and silently using the default would
// hide the mistake. The options named in except may be empty.
func RefuseEmpty(fs *pflag.FlagSet, except ...string) (err error) {
	fs.VisitAll(func(f *pflag.Flag) {
		kind, text := f.Value.Type(), f.Value.String()
		empty := kind == "string" && text == "" || kind == "stringSlice" && text == "[]"
		if err == nil && f.Changed && empty && !slices.Contains(except, f.Name) {
			err = fmt.Errorf("--%s is empty: give a value; is a variable not set?", f.Name)
		}
	})
	return err
}

// Unquote removes the blanks and quotes around the value of an environment variable. A shell
// removes them when it sets the variable, but docker run --env-file, for example, does not.
func Unquote(v string) string {
	v = strings.TrimSpace(v)
	if n := len(v); n > 1 && v[0] == v[n-1] && (v[0] == '"' || v[0] == '\'') {
		return v[1 : n-1]
	}
	return v
}

// IsPathList reports whether a path is really a list of paths, such as "/srv /data" or
// "/srv:/data". If a directory called "/srv:" exists, the second example is a single path.
func IsPathList(path string) bool {
	for i, r := range path {
		if !strings.ContainsRune(",;: \t\r\n", r) {
			continue
		}
		if rest := path[i+1:]; rest == "" || rest[0] == '/' || strings.HasPrefix(rest, "~/") {
			name, _, _ := strings.Cut(rest, "/")
			if _, err := os.Lstat(path[:i+1] + name); errors.Is(err, os.ErrNotExist) {
				return true
			}
		}
	}
	return false
}

// Fields splits a list. Commas, semicolons, blanks and line ends separate its entries. Empty
// entries are dropped. If the list contains a slash, only commas and line ends separate entries,
// because paths may contain blanks.
func Fields(list string) []string {
	separators := ",; \t\r\n"
	if strings.Contains(list, "/") {
		separators = ",\r\n"
	}
	var fields []string
	for _, f := range strings.FieldsFunc(list, func(r rune) bool { return strings.ContainsRune(separators, r) }) {
		if f = strings.TrimSpace(f); f != "" {
			fields = append(fields, f)
		}
	}
	return fields
}

const longestQuote = 100 // bytes

// Quote returns a user's text in quotes, for a message. The result is one line without control
// characters. A text of more than 100 bytes is cut.
func Quote(text string) string {
	if len(text) > longestQuote {
		return fmt.Sprintf("%q... (%d bytes)", strings.ToValidUTF8(text[:longestQuote], ""), len(text))
	}
	return strconv.Quote(text)
}

// Printable escapes the control characters and the invalid UTF-8 in a message, so that a terminal
// does not interpret them. Unlike transport.Printable, it adds no quotes and keeps newlines and
// tabs.
func Printable(message string) string {
	var b strings.Builder
	for message != "" {
		r, n := utf8.DecodeRuneInString(message)
		if isControl(r) && r != '\n' && r != '\t' || r == utf8.RuneError && n == 1 {
			b.WriteString(strings.Trim(strconv.Quote(message[:n]), `"`))
		} else {
			b.WriteString(message[:n])
		}
		message = message[n:]
	}
	return b.String()
}

// isControl reports whether r is a control character, or changes the direction of the text.
func isControl(r rune) bool { return unicode.In(r, unicode.Cc, unicode.Bidi_Control) }
