package main

import (
	"errors"
	"regexp"
	"slices"
	"strings"
)

// nameList collects the names of --lock and --name, in the order of the command line.
type nameList struct {
	list    []string
	suspect string // the first value of --lock that was split at colons, but probably meant as one name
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
var oneName = regexp.MustCompile(`^[^0-9:][^:]*:(v?[0-9]|latest$)|^[0-9]+(\.[0-9]+){3}:[0-9]+$|[^:]::[^:]|^[^/:]+:[/\\]`)

// Set implements pflag.Value.
func (f lockFlag) Set(value string) error {
	names := strings.Split(value, ":")
	switch {
	case f.literal && value == "":
		return errors.New("must not be empty")
	case f.literal:
		names = []string{value}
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

// looksLikeOneName reports whether a value of --lock was probably meant as one name. If its first
// two parts differ only in their final digits, as in v1:v2, the value counts as a list.
func looksLikeOneName(value string) bool {
	first, rest, _ := strings.Cut(value, ":")
	second, _, _ := strings.Cut(rest, ":")
	return oneName.MatchString(value) && strings.TrimRight(first, "0123456789") != strings.TrimRight(second, "0123456789")
}
