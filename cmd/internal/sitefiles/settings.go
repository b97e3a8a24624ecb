package sitefiles

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/lockerd/lockerd/getopt"
	"github.com/lockerd/lockerd/internal/timespan"
	"github.com/lockerd/lockerd/transport"
)

// DefaultFailover outlasts the reboot of a server or a switch, so that these pause no job.
const DefaultFailover = "5m"

// minFailover is the shortest time that lockersh --failover accepts.
const minFailover = 2 * time.Second

// ParseFailover checks a value for lockersh --failover. The result needs no quoting in a TOML string.
func ParseFailover(text string) (string, error) {
	text = strings.Join(strings.Fields(text), " ")
	if strings.EqualFold(text, "off") || strings.EqualFold(text, "false") {
		return "off", nil
	}
	d, err := timespan.Parse(text)
	switch {
	case err != nil:
		return "", fmt.Errorf("%w, or off", err)
	case d == 0:
		return "off", nil
	case d < minFailover || d > transport.MaxFailover:
		return "", fmt.Errorf("is out of range: use at least %v and at most a week, or off", minFailover)
	}
	return text, nil
}

// ParseExecutors returns the values for lockerd --executors in some lists, each once.
func ParseExecutors(lists []string) (names []string, err error) {
	for _, name := range strings.FieldsFunc(strings.ToLower(strings.Join(lists, ",")), separates) {
		if !slices.Contains([]string{"procs", "fs", "checkpoint"}, name) {
			return nil, fmt.Errorf("%s is unknown: use procs, fs or checkpoint", getopt.Quote(name))
		}
		if !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	if len(lists) > 0 && len(names) == 0 {
		return nil, errors.New("is empty: use procs, fs or checkpoint, or leave the option out")
	}
	return names, nil
}

func separates(r rune) bool { return r == ',' || r == '\ufeff' || unicode.IsSpace(r) }
