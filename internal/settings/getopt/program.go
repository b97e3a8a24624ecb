package getopt

import (
	"errors"
	"fmt"
	"os"

	"github.com/spf13/pflag"

	"github.com/lockerd/lockerd/internal/settings/flaghelp"
	"github.com/lockerd/lockerd/internal/settings/suggest"
)

// These are the exit statuses of every Program, with the meanings of sysexits(3).
const (
	ExitUsage    = 64
	ExitInternal = 70
	ExitOutput   = 74 // for ErrOutput
)

// Program prints the answers and errors that all programs have in common.
type Program struct {
	Name, Version string
	// Usage and UsageEnd are what --help prints before and after the options.
	Usage, UsageEnd string
	// Statuses maps errors to exit statuses. The first entry that matches, by errors.Is, wins. If
	// none matches, the status is ExitOutput for ErrOutput, and ExitInternal for other errors.
	Statuses []Status
}

// Status is the exit status of a kind of error.
type Status struct {
	Of   error
	Code int
}

// Standard are the options that every program has.
type Standard struct{ Help, Version bool }

// Add defines --help and --version.
func (s *Standard) Add(fs *pflag.FlagSet) {
	fs.BoolVar(&s.Help, "help", false, "print this text")
	fs.BoolVar(&s.Version, "version", false, "print the version")
}

// Asked reports whether --help or --version was given. If so, the program ignores the rest of
// the command line.
func (s *Standard) Asked() bool { return s.Help || s.Version }

// Answer prints the help text or the version, and returns the exit status. The help text lists the
// options of fs, with their defaults.
func (p *Program) Answer(s Standard, fs *pflag.FlagSet) int {
	if s.Help {
		return p.Print(p.Usage + flaghelp.Text(fs, 79) + p.UsageEnd)
	}
	return p.Print("Version: " + p.Version + "\n")
}

// Misused reports an invalid command line, and returns ExitUsage.
func (p *Program) Misused(err error) int {
	fmt.Fprintf(os.Stderr, "%%Error: %s: %s\n", p.Name, Printable(suggest.Or(err, "; see --help").Error()))
	return ExitUsage
}

// Status returns the exit status for an error.
func (p *Program) Status(err error) int {
	for _, s := range p.Statuses {
		if errors.Is(err, s.Of) {
			return s.Code
		}
	}
	if errors.Is(err, ErrOutput) {
		return ExitOutput
	}
	return ExitInternal
}

// Complain prints an error, and returns its exit status.
func (p *Program) Complain(err error) int {
	fmt.Fprintf(os.Stderr, "%s: %s\n", p.Name, Printable(fmt.Sprint(err)))
	return p.Status(err)
}
