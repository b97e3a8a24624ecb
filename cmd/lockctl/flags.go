package main

import (
	"errors"
	"fmt"
	"math"
	"strconv"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/lockerd/lockerd/internal/settings/getopt"
)

// Numbers are decimal, even with leading zeros: 010 is ten. An option with an empty value is an error, except for --by and
// --reason. In locks and watch, an empty --lock selects all locks.

const (
	// defaultFreeze is the timeout of a freeze without --timeout, or with --timeout 0.
	defaultFreeze = time.Minute

	// maxTimeout is the longest timeout that the nodes accept for a freeze, a checkpoint or a
	// restart.
	maxTimeout = 365 * 24 * time.Hour
)

// freezeTime is a flag for the timeout of a freeze. 0 means the default, and a negative value
// means no timeout.
type freezeTime struct{ getopt.SignedSeconds }

var errFreezeTime = fmt.Errorf("must be a number of seconds, at most %d (365 days); a negative number means no timeout", int(maxTimeout.Seconds()))

// Set implements pflag.Value.
func (t *freezeTime) Set(text string) error {
	if err := t.SignedSeconds.Set(text); err != nil || time.Duration(t.SignedSeconds) > maxTimeout {
		return errFreezeTime
	}
	if f, err := strconv.ParseFloat(text, 64); err == nil && f != 0 && t.SignedSeconds == 0 {
		// A value below 1 ns was rounded to 0, which would select the default. Use 1 ns or -1 ns.
		t.SignedSeconds = getopt.SignedSeconds(math.Copysign(1, f))
	}
	return nil
}

// milliseconds returns the timeout as the nodes expect it, or -1 for none. It rounds up, so
// that the shortest timeout is 1 ms.
func (t *freezeTime) milliseconds() int64 {
	switch d := time.Duration(t.SignedSeconds); {
	case d < 0:
		return -1
	case d == 0:
		return defaultFreeze.Milliseconds()
	default:
		return (d + time.Millisecond - 1).Milliseconds()
	}
}

// defaultWork is how long a node may take for a checkpoint or a restart if --timeout is not
// given.
const defaultWork = 10 * time.Minute

// workTime is a flag for how long a checkpoint or a restart may take.
type workTime struct{ getopt.Seconds }

var errWorkTime = fmt.Errorf("must be a number of seconds, more than 0 and at most %d (365 days)", int(maxTimeout.Seconds()))

// Set implements pflag.Value.
func (t *workTime) Set(text string) error {
	if err := t.Seconds.Set(text); err != nil || t.Seconds == 0 || time.Duration(t.Seconds) > maxTimeout {
		return errWorkTime
	}
	return nil
}

func (t *workTime) milliseconds() int64 {
	return (time.Duration(t.Seconds) + time.Millisecond - 1).Milliseconds()
}

// flagError improves pflag's errors: see getopt.Suggest.
func flagError(cmd *cobra.Command, err error) error {
	if !cmd.HasParent() && cmd.Flags().NArg() > 0 { // an unknown command came before the flag
		return knownCommand(cmd, cmd.Flags().Args())
	}
	var unknown *pflag.NotExistError
	isUnknown := errors.As(err, &unknown)
	if isUnknown && unknown.GetSpecifiedName() == "ttl" && cmd.Flags().Lookup("for") != nil {
		return errors.New("there is no --ttl; use --for to set how long it lasts")
	}
	return getopt.Suggest(cmd.Flags(), err)
}
