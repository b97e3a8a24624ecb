package sitefiles

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode"

	"github.com/lockerd/lockerd/internal/settings/getopt"
	"github.com/lockerd/lockerd/internal/settings/sitefailover"
)

// The time of lockctl init --failover goes into client.toml, and into the nodes' default-failover. The name of --dns-name
// goes into join, servers and http-names, instead of the servers' own names.

// DefaultFailover outlasts the reboot of a server or a switch, so that these pause no job.
const DefaultFailover = "5m"

// ParseFailover checks a value for lockersh --failover. The result needs no quoting in a TOML string.
func ParseFailover(text string) (string, error) {
	text = strings.Join(strings.Fields(text), " ")
	var d sitefailover.Time
	err := d.Set(text)
	switch {
	case err != nil:
		return "", err
	case d == 0:
		return "off", nil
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
