package options

import (
	"cmp"
	"errors"
	"os"
	"regexp"
	"strings"

	"github.com/spf13/pflag"

	"github.com/lockerd/lockerd/internal/settings/getopt"
)

// flockBusy is the exit status of flock(1) for a busy lock.
const flockBusy = 1

// addFlockOptions defines the options of flock(1), in terms of our own.
func addFlockOptions(fs *pflag.FlagSet, r *raw) {
	set := func(name, value string) { _ = fs.Set(name, value) } // all values below are valid
	nonblock := func() { set("try", "true") }
	exclude := func() { set("shared", "false"); r.amounts.DropSlots() }
	act := getopt.Actions{FlagSet: fs}
	act.Alone("nonblock", "n", "like --try, but end with status 1", nonblock)
	act.With("wait", "w", "SECONDS", "like --timeout, but end with status 1; 0 means -n", func(text string) error {
		if err := r.timeout.Set(text); err != nil {
			return err
		}
		if set("timeout", text); r.timeout == 0 {
			nonblock()
		}
		return nil
	})
	fs.IntVarP(&r.busyStatus, "conflict-exit-code", "E", r.busyStatus, "like --busy-status `N`")
	fs.Lookup("conflict-exit-code").DefValue = "0" // so that the help shows no default
	act.Alone("exclusive", "x", "do not share the lock; this is the default", exclude)
	act.With("command", "c", "COMMAND", "run this text with $SHELL -c", func(text string) error {
		r.command = text
		return nil
	})
	act.Alone("nb", "", "", nonblock)
	act.Alone("e", "e", "", exclude) // as in -en; alone, -e is short for --exec
	fs.Lookup("nb").Hidden, fs.Lookup("e").Hidden = true, true
	getopt.Borrowed(fs, "nonblock", "wait", "conflict-exit-code", "exclusive", "command", "nb", "e")
}

// readFlock applies flock's exit status, and returns the command, which -c may have given.
func readFlock(r *raw, fs *pflag.FlagSet, words []string, literal bool) ([]string, bool, error) {
	if changed(fs, "nonblock", "nb", "wait") && !changed(fs, "busy-status", "conflict-exit-code") {
		r.busyStatus = flockBusy
	}
	switch {
	case !fs.Changed("command"):
		return words, literal, nil
	case len(words) > 0:
		return nil, false, errors.New("-c takes the whole command as one word: put it in quotes")
	case r.command == "":
		return nil, false, errors.New("-c is empty: give a command; is a variable not set?")
	}
	return []string{cmp.Or(os.Getenv("SHELL"), "/bin/sh"), "-c", r.command}, true, nil
}

// otherFlockOption matches the options of flock(1) that lockersh lacks, also among other letters.
const otherFlockOption = `^(?:-[nsx]*([ouF])[nsx]*[wEc]?|--(close|unlock|no-fork))$`

// missingFlockOption explains such an option if it has caused the error of getopt. Otherwise it returns nil.
func missingFlockOption(refusal error, args []string) error {
	refused := strings.TrimPrefix(refusal.Error(), "unknown option ")
	refused = refused[:strings.IndexAny(refused+" ", " ,;:")]
	pattern := regexp.MustCompile(otherFlockOption)
	for _, word := range args {
		m := pattern.FindStringSubmatch(word)
		if m == nil || refused != "--"+strings.ToLower(strings.TrimLeft(word, "-")) {
			continue
		}
		switch m[1] + m[2] {
		case "o", "close":
			return errors.New("flock's -o does not exist: give --no-wait-all, so that processes that the command leaves behind keep no lock")
		case "u", "unlock":
			return errors.New("flock's -u does not exist: use --release to end a hold of --for")
		}
		return errors.New("flock's -F does not exist: use --exec to run the command in the process of lockersh")
	}
	return nil
}

// noLock is the error for a call without --lock. It helps those who give flock's file before the command.
func noLock(words []string) error {
	likeFile := len(words) > 1 && (strings.Contains(words[0], "/") || strings.HasSuffix(words[0], ".lock"))
	if likeFile {
		return errors.New("--lock not specified; unlike flock, lockersh takes no file: write --lock NAME -- COMMAND")
	}
	return errors.New("--lock not specified; see lockersh -h")
}
