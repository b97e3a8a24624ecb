package options

import (
	"errors"
	"fmt"
	"math"
	"math/big"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/lockerd/lockerd/internal/host/filelock"
	"github.com/lockerd/lockerd/internal/settings/getopt"
)

// This file parses the command line of dflock, which is that of flock(1) in util-linux 2.42. Package getopt would not do,
// because it follows Perl's Getopt::Long, and flock uses getopt_long(3).

// A FlockLine is a command line of dflock.
type FlockLine struct {
	getopt.Standard
	filelock.Request

	NoWait     bool
	Wait       time.Duration // 0 for no limit
	BusyStatus int

	Close, NoFork, Verbose bool

	Path       string
	Command    []string // nil in the form with a descriptor
	Descriptor int
}

// ErrNegativeWait is the one mistake for which flock has the status of a system error.
var ErrNegativeWait = errors.New("the time of -w is out of range")

// A flockOption has one letter, long names, or both.
type flockOption struct {
	letters  string
	names    string
	hasValue bool
	set      func(l *FlockLine, value string) error
}

func flockOptions() []flockOption {
	alone := func(letters, names string, set func(*FlockLine)) flockOption {
		return flockOption{letters, names, false, func(l *FlockLine, _ string) error { set(l); return nil }}
	}
	return []flockOption{
		alone("s", "shared", func(l *FlockLine) { l.Mode = filelock.Shared }),
		alone("xe", "exclusive", func(l *FlockLine) { l.Mode = filelock.Exclusive }),
		alone("u", "unlock", func(l *FlockLine) { l.Mode = filelock.Unlocked }),
		alone("n", "nonblocking nb", func(l *FlockLine) { l.NoWait = true }),
		alone("o", "close", func(l *FlockLine) { l.Close = true }),
		alone("F", "no-fork", func(l *FlockLine) { l.NoFork = true }),
		alone("", "verbose", func(l *FlockLine) { l.Verbose = true }),
		alone("", "fcntl", func(l *FlockLine) { l.Fcntl = true }),
		alone("h", "help", func(l *FlockLine) { l.Help = true }),
		alone("V", "version", func(l *FlockLine) { l.Version = true }),
		{"w", "timeout wait", true, (*FlockLine).setWait},
		{"E", "conflict-exit-code", true, (*FlockLine).setBusyStatus},
		{"", "start", true, func(l *FlockLine, text string) error { return l.setBytes(&l.Start, text) }},
		{"", "length", true, func(l *FlockLine, text string) error { return l.setBytes(&l.Length, text) }},
	}
}

// waitUnset stands for a line without -w while it is read, because -w 0 means -n.
const waitUnset = math.MinInt64

// ParseFlock reads the arguments of dflock. shell is the program for -c.
func ParseFlock(args []string, shell string) (FlockLine, error) {
	l := FlockLine{Request: filelock.Request{Mode: filelock.Exclusive}, BusyStatus: flockBusy, Wait: waitUnset}
	words, err := l.readOptions(args)
	switch {
	case err != nil || l.Asked():
	case l.NoFork && l.Close:
		err = errors.New("-F and -o exclude each other, because no process would have the lock")
	case len(words) == 0:
		err = errors.New("give a file and a command, or the number of a descriptor")
	case len(words) == 1:
		l.Descriptor, err = parseInt(words[0])
		if err != nil {
			err = fmt.Errorf("%s is not the number of a descriptor; after a file, give a command", getopt.Quote(words[0]))
		}
	case words[1] != "-c" && words[1] != "--command":
		l.Path, l.Command = words[0], words[1:]
	case len(words) == 3:
		l.Path, l.Command = words[0], []string{shell, "-c", words[2]}
	default:
		err = fmt.Errorf("%s takes the whole command as one word", words[1])
	}
	switch {
	case err != nil:
		return FlockLine{}, err
	case l.Wait < 0 && l.Wait != waitUnset && !l.Asked():
		return FlockLine{}, ErrNegativeWait
	case l.Wait == 0, l.NoWait:
		l.NoWait, l.Wait = true, 0
	}
	l.Wait = max(l.Wait, 0)
	return l, nil
}

// readOptions stops at the first word that is no option, and at -h or -V.
func (l *FlockLine) readOptions(args []string) (words []string, err error) {
	all := flockOptions()
	// apply takes the next argument as the value, if the option needs one and the word has none.
	apply := func(o flockOption, spelling, value string, isGiven bool) error {
		switch {
		case isGiven && !o.hasValue:
			return fmt.Errorf("%s takes no value", spelling)
		case isGiven || !o.hasValue:
		case len(args) == 0:
			return fmt.Errorf("%s needs a value", spelling)
		default:
			value, args = args[0], args[1:]
		}
		err := o.set(l, value)
		if err != nil {
			return fmt.Errorf("%s %s: %w", spelling, getopt.Quote(value), err)
		}
		return nil
	}
	for err == nil && !l.Asked() && len(args) > 0 && len(args[0]) > 1 && args[0][0] == '-' {
		word := args[0]
		args = args[1:]
		if word == "--" {
			break
		}
		var o flockOption
		if long, isLong := strings.CutPrefix(word, "--"); isLong {
			name, value, isGiven := strings.Cut(long, "=")
			o, err = optionByName(all, name)
			if err == nil {
				err = apply(o, "--"+name, value, isGiven)
			}
			continue
		}
		for rest := word[1:]; err == nil && !l.Asked() && rest != ""; {
			letter, value := rest[:1], ""
			rest = rest[1:]
			o, err = optionByLetter(all, letter)
			if o.hasValue {
				value, rest = rest, ""
			}
			if err == nil {
				err = apply(o, "-"+letter, value, value != "")
			}
		}
	}
	return args, err
}

// optionByName accepts each abbreviation that fits only one option.
func optionByName(all []flockOption, name string) (found flockOption, err error) {
	var fitting []string
	for _, o := range all {
		for full := range strings.FieldsSeq(o.names) {
			if strings.HasPrefix(full, name) && found.names != o.names {
				found, fitting = o, append(fitting, "--"+full)
			}
		}
	}
	switch {
	case name == "command":
		return found, errors.New("--command must follow the file")
	case len(fitting) == 0:
		return found, fmt.Errorf("there is no option %s", getopt.Quote("--"+name))
	case len(fitting) > 1:
		return found, fmt.Errorf("--%s could mean %s", name, strings.Join(fitting, " or "))
	}
	return found, nil
}

func optionByLetter(all []flockOption, letter string) (flockOption, error) {
	for _, o := range all {
		if strings.Contains(o.letters, letter) {
			return o, nil
		}
	}
	if letter == "c" {
		return flockOption{}, errors.New("-c must follow the file")
	}
	return flockOption{}, fmt.Errorf("there is no option %s", getopt.Quote("-"+letter))
}

// blanks may precede each number, as for strtol(3).
const blanks = " \t\n\v\f\r"

func parseInt(text string) (int, error) {
	n, err := strconv.ParseInt(strings.TrimLeft(text, blanks), 10, 32)
	return int(n), err
}

func (l *FlockLine) setBusyStatus(text string) (err error) {
	l.BusyStatus, err = parseInt(text)
	if err != nil || l.BusyStatus < 0 || l.BusyStatus > 255 {
		return errors.New("an exit status is a number from 0 to 255")
	}
	return nil
}

// longestWait stands for all longer times.
const longestWait = 100 * 365 * 24 * time.Hour

// setWait reads a number as strtold(3) does. flock counts in microseconds.
func (l *FlockLine) setWait(text string) error {
	text = strings.ToLower(strings.TrimLeft(text, blanks))
	if strings.Contains(text, "0x") && !strings.Contains(text, "p") {
		text += "p0"
	}
	seconds, err := strconv.ParseFloat(text, 64)
	switch {
	case err != nil || strings.Contains(text, "_"):
		return errors.New("wants a number of seconds, such as 90 or 0.5")
	case !(seconds > -1e-6 && seconds < math.MaxInt64):
		l.Wait = -1
	default:
		l.Wait = time.Duration(min(seconds, longestWait.Seconds())*1e6) * time.Microsecond
	}
	return nil
}

// setBytes reads a size of util-linux: a number as in C, and perhaps a unit. K and KiB are 1024, and KB is 1000.
func (l *FlockLine) setBytes(to *int64, text string) error {
	pattern := regexp.MustCompile(`^\+?(0[xX][[:xdigit:]]+|0[0-7]*|[1-9][0-9]*)(?:(\.[0-9]*)?([KMGTPEZYkmgtpezy])(i[Bb]|[Bb])?)?$`)
	m := pattern.FindStringSubmatch(strings.TrimLeft(text, blanks))
	wrong := errors.New("wants a number of bytes, such as 512, 4K or 1MB")
	if m == nil || len(text) > 64 {
		return wrong
	}
	whole, _ := new(big.Int).SetString(m[1], 0) // the pattern allows only valid numbers
	size, _ := new(big.Rat).SetString(whole.String() + m[2])
	if m[3] != "" {
		base, power := int64(1024), strings.Index("KMGTPEZY", strings.ToUpper(m[3]))+1
		if len(m[4]) == 1 {
			base = 1000
		}
		for range power {
			size.Mul(size, big.NewRat(base, 1))
		}
	}
	bytes := new(big.Int).Quo(size.Num(), size.Denom())
	if !bytes.IsInt64() {
		return wrong
	}
	*to, l.Fcntl = bytes.Int64(), true
	return nil
}
