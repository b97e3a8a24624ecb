package options

import (
	"errors"
	"strconv"
	"strings"

	"github.com/spf13/pflag"

	"github.com/lockerd/lockerd/internal/job"
)

// killRest is the value of --kill-rest: true, false or "always".
type killRest struct{ on, always bool }

// Set implements pflag.Value, like String and Type.
func (k *killRest) Set(text string) error {
	word := strings.ToLower(strings.TrimSpace(text))
	on, err := strconv.ParseBool(word)
	always := word == "always"
	if err != nil && !always {
		return errors.New("wants always, true or false")
	}
	*k = killRest{on || always, always}
	return nil
}

func (k *killRest) String() string { return strconv.FormatBool(k.on) }
func (k *killRest) Type() string   { return "boolfunc" } // for "bool", package getopt replaces the error of Set

// readRest reads what becomes of the processes that the command leaves behind.
func (s *Options) readRest(r *raw) error {
	switch {
	case r.killRest.always && r.waitAll:
		return errors.New("--kill-rest=always and --wait-all exclude each other: leftover processes are either ended or waited for")
	case s.Batch != nil, r.lease > 0 && !r.killRest.on:
		s.job.Rest = job.KillRest
	case r.killRest.on:
		s.job.Rest = job.EndRest
	default:
		s.job.Rest = job.AwaitRest
	}
	s.job.AnyEnd = r.killRest.always
	return nil
}

// awaitWork sets the default for the work that a command leaves at an ordinary end. macOS cannot tell that work
// from other orphans of the session.
func (s *Options) awaitWork(goos string, fs *pflag.FlagSet) {
	awaits := !fs.Changed("wait-all") && !s.job.AnyEnd && goos != "darwin"
	if s.Batch != nil { // the command has a session of its own, which only its runner knows
		s.Batch.WaitSession = awaits
	} else {
		s.job.WaitSession = awaits
	}
}
