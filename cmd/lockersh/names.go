package main

import (
	"errors"
	"regexp"
	"slices"
	"strings"
	"sync"

	"github.com/lockerd/lockerd/getopt"
)

// nameList collects the names of --lock and --name, in the order of the command line.
type nameList struct {
	list    []string
	suspect string // the first value of --lock that was split at colons, but probably meant as one name
	dashed  string // a value of --lock that begins with a dash
	empty   bool   // a value of --lock was empty
}

// lockFlag is the option --lock. If literal is true, it is the option --name.
type lockFlag struct {
	names   *nameList
	literal bool
}

func (f lockFlag) String() string { return strings.Join(f.names.list, ":") }
func (lockFlag) Type() string     { return "stringArray" }

// oneName matches a text in which a colon probably does not separate two locks: build:4.17,
// db:5432, app:latest, Foo::Bar, host:/path, a URL, C:\dir. It does not match a list of
// numbers, such as 1:2:3.
var oneName = sync.OnceValue(func() *regexp.Regexp {
	return regexp.MustCompile(`^[^0-9:][^:]*:(v?[0-9]|latest$)|^[0-9]+(\.[0-9]+){3}:[0-9]+$|[^:]::[^:]|^[^/:]+:[/\\]`)
})

// Set implements pflag.Value.
func (f lockFlag) Set(value string) error {
	names := strings.Split(value, ":")
	switch {
	case f.literal && value == "":
		return errors.New("must not be empty")
	case f.literal:
		names = []string{value}
	case value == "":
		f.names.empty = true
	case value[0] == '-':
		f.names.dashed = value
	case f.names.suspect == "" && looksLikeOneName(value):
		f.names.suspect = value
	}
	for _, name := range names {
		if name != "" && !slices.Contains(f.names.list, name) {
			f.names.list = append(f.names.list, name)
		}
	}
	return nil
}

// warnOfNames warns of names that probably come from an empty variable.
func (s *settings) warnOfNames(r *raw) {
	if r.locks.dashed != "" {
		s.warn("%s is read as the name of the lock; is a variable empty? If the name is right, use --name", getopt.Quote(r.locks.dashed))
	}
	if r.locks.empty && s.locker.All {
		s.warn("one --lock is empty, so --all means only %s; is a variable not set?", s.shownNames())
	}
}

// looksLikeOneName reports whether a value of --lock was probably meant as one name. If its first
// two parts differ only in their final digits, as in v1:v2, the value counts as a list.
func looksLikeOneName(value string) bool {
	first, rest, _ := strings.Cut(value, ":")
	second, _, _ := strings.Cut(rest, ":")
	return strings.Contains(value, ":") && oneName().MatchString(value) && strings.TrimRight(first, "0123456789") != strings.TrimRight(second, "0123456789")
}
