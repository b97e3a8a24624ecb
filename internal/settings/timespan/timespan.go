// Package timespan reads lengths of time, for all options and configuration files.
package timespan

import (
	"errors"
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"
	"unicode"
)

// maxSeconds is the largest number without a unit, about thirty years. A larger number is more
// likely a Unix time than a length.
const maxSeconds = 1e9

// ErrSyntax is the error for a text that is not a time. Like all errors of [Parse], it is written to
// follow the name of an option.
var ErrSyntax = errors.New("wants a number of seconds, or a time such as 90s, 5m or 2h")

var errTooLong = errors.New("wants a time of at most 292 years")

// Parse reads a number of seconds (90, 1.5), or numbers with units (1h30m, 90min, "2 days").
// A day has 24 hours. The text may begin with a sign; the caller checks the range.
func Parse(text string) (time.Duration, error) {
	text = strings.TrimSpace(text)
	switch f, err := strconv.ParseFloat(text, 64); { // NaN matches neither case
	case err == nil && math.Abs(f) <= maxSeconds:
		return time.Duration(f * float64(time.Second)), nil
	case err == nil && f > maxSeconds:
		return 0, fmt.Errorf("wants at most %.0f seconds", maxSeconds)
	}
	if rest, negative := strings.CutPrefix(text, "-"); negative {
		d, err := sum(rest)
		return -d, err
	}
	return sum(strings.TrimPrefix(text, "+"))
}

// sum adds up one or more numbers with units.
func sum(text string) (total time.Duration, err error) {
	for {
		var number, name string
		number, text = cutWhile(text, func(r rune) bool { return r == '.' || '0' <= r && r <= '9' })
		name, text = cutWhile(text, unicode.IsLetter)
		if _, err := strconv.ParseFloat(number, 64); err != nil {
			return 0, ErrSyntax
		}
		base, factor, err := unit(name)
		if err != nil {
			return 0, err
		}
		d, err := time.ParseDuration(number + base)
		if err != nil || d > (math.MaxInt64-total)/factor {
			return 0, errTooLong
		}
		if total += d * factor; text == "" {
			return total, nil
		}
	}
}

// cutWhile splits a text after the leading characters that match, and drops the blanks there.
func cutWhile(text string, match func(rune) bool) (head, rest string) {
	rest = strings.TrimLeftFunc(text, match)
	return text[:len(text)-len(rest)], strings.TrimSpace(rest)
}

// unit returns a unit as a multiple of one that [time.ParseDuration] knows.
func unit(name string) (base string, factor time.Duration, err error) {
	if name == "M" { // systemd reads it as a month
		return "", 0, errors.New("wants min for minutes or d for days, because M can also mean months")
	}
	switch name = strings.ToLower(name); name {
	case "ns", "us", "\u00b5s", "\u03bcs", "ms":
		return name, 1, nil
	case "s", "sec", "secs", "second", "seconds":
		return "s", 1, nil
	case "m", "min", "mins", "minute", "minutes":
		return "m", 1, nil
	case "h", "hr", "hrs", "hour", "hours":
		return "h", 1, nil
	case "d", "day", "days":
		return "h", 24, nil
	case "w", "week", "weeks":
		return "h", 7 * 24, nil
	}
	return "", 0, ErrSyntax
}
