package options

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode"

	"github.com/lockerd/lockerd/getopt"
	"github.com/lockerd/lockerd/transport"
)

// nameList collects the names of --lock and --name, in the order of the command line.
type nameList struct {
	list    []string
	split   string // the first value of --lock that has unlike names between its colons
	lists   int    // how many values of --lock have several names
	literal bool   // --name was given
	dashed  string // a value of --lock that begins with a dash
	path    string // a name of --lock that begins with ./ or ../
	empty   bool   // a value of --lock was empty
}

// lockFlag is the option --lock. If literal is true, it is the option --name.
type lockFlag struct {
	names   *nameList
	literal bool
}

func (f lockFlag) String() string { return strings.Join(f.names.list, ":") }
func (lockFlag) Type() string     { return "stringArray" }

// Set implements pflag.Value.
func (f lockFlag) Set(value string) error {
	names := strings.Split(value, ":")
	switch {
	case f.literal && value == "":
		return errors.New("must not be empty")
	case f.literal:
		names, f.names.literal = []string{value}, true
	case value == "":
		f.names.empty = true
	case value[0] == '-':
		f.names.dashed = value
	case f.names.split == "" && areUnlike(names):
		f.names.split = value
	}
	names = slices.DeleteFunc(names, func(name string) bool { return name == "" })
	if len(names) > 1 {
		f.names.lists++
	}
	for _, name := range names {
		if !f.literal && (strings.HasPrefix(name, "./") || strings.HasPrefix(name, "../")) {
			f.names.path = name
		}
		if !slices.Contains(f.names.list, name) {
			f.names.list = append(f.names.list, name)
		}
	}
	return nil
}

// warnOfNames warns of names that probably come from an empty variable, or may surprise the user.
func (s *Options) warnOfNames(r *raw) {
	if r.locks.dashed != "" {
		s.warn("%s is read as the name of the lock; is a variable empty? If the name is right, use --name", getopt.Quote(r.locks.dashed))
	}
	if r.locks.path != "" {
		s.warn("--lock %s is a name and not a file, so a job with another path to that file can run at the same time; "+
			"give all these jobs one fixed name, or use --name if this one is right", transport.Excerpt(r.locks.path))
	}
	if r.locks.empty && s.locker.All {
		s.warn("one --lock is empty, so --all means only %s; is a variable not set?", transport.Printable(strings.Join(s.locker.Locks, ":")))
	}
	s.warnOfChoice(r, s.terminal)
}

// warnOfChoice warns of a request for any one of several locks, unless the command line shows that the
// user means this. A repeated --lock is the documented way to ask for it, so scripts get no warning of that.
// But a list with colons looks like a choice of its own, also with a --take after it.
func (s *Options) warnOfChoice(r *raw, terminal bool) {
	o := &s.locker
	isExplicit := r.locks.literal || o.Take > 0
	choosesNothing := o.All || o.Amounts != nil || r.release || r.ticket != ""
	if choosesNothing || s.Quiet {
		return
	}
	const effect = "takes any one of the locks %s, so another such job can run at the same time; "
	names := transport.Excerpt(strings.Join(o.Locks, ", "))
	switch {
	case r.locks.split != "" && !isExplicit:
		s.warn("--lock %s "+effect+"use --name for one lock with this name, --all for all of them, or --take 1 if any one is right",
			transport.Excerpt(r.locks.split), names)
	case r.locks.lists > 1:
		s.warn("the lists of --lock become one choice among %s; to take from each list, run one lockersh inside another; if one choice is right, write one list", names)
	case (terminal || r.locks.lists > 0) && !isExplicit && areUnlike(o.Locks):
		s.warn("a repeated --lock "+effect+"use --all for all of them, or --take 1 or --name if any one is right", names)
	}
}

// blameColons adds advice to the refusal of a command line, if the line would be right without the
// colons in a value of --lock.
func (at site) blameColons(refusal error, args []string) error {
	var r raw
	_, _, err := getopt.ParseCommand(flags(&r), args)
	split := r.locks.split
	if err != nil || split == "" {
		return refusal
	}
	var without []string
	for _, arg := range args {
		without = append(without, strings.Replace(arg, split, strings.ReplaceAll(split, ":", "_"), 1))
	}
	_, err = at.read(without)
	if err != nil {
		return refusal
	}
	return fmt.Errorf("%w; --lock %s names several locks, so use --name for one lock with this name", refusal, transport.Excerpt(split))
}

// areUnlike reports whether some names differ in more than their numbers, as gpu0 and gpu1 do not.
func areUnlike(names []string) bool {
	var stems []string
	for _, name := range names {
		if name != "" {
			stems = append(stems, strings.Join(strings.FieldsFunc(name, unicode.IsDigit), ""))
		}
	}
	return len(slices.Compact(stems)) > 1
}
