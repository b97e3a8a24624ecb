package main

import (
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
)

// byteSize is the value of --history-size. It needs a unit, because a bare number could mean records,
// bytes or megabytes.
type byteSize int64

var sizeSyntax = regexp.MustCompile(`^(\d{1,6}(?:\.\d+)?) *([MGT])I?B?$`)

func (s *byteSize) String() string { return fmt.Sprint(int64(*s>>20), "M") }
func (s *byteSize) Type() string   { return "string" }

// Set implements pflag.Value.
func (s *byteSize) Set(text string) error {
	if m := sizeSyntax.FindStringSubmatch(strings.ToUpper(strings.TrimSpace(text))); m != nil {
		number, _ := strconv.ParseFloat(m[1], 64) // the pattern has checked it
		unit := int64(1) << (20 + 10*strings.Index("MGT", m[2]))
		if size := byteSize(number * float64(unit)); size >= 4<<20 {
			*s = size
			return nil
		}
	}
	return errors.New("wants a size of at least 4M, such as 200M or 5G; --history-age 0 turns the history off")
}
