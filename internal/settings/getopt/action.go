package getopt

import (
	"errors"
	"strconv"
	"syscall"

	"github.com/spf13/pflag"
)

// Actions defines options that each run a function. The functions run in the order of the
// options on the command line. The order matters when a later option undoes an earlier one.
type Actions struct{ *pflag.FlagSet }

// With defines an option that has a value. --help shows valueName in place of the value. The
// function set gets the value from the command line.
func (a Actions) With(name, short, valueName, help string, set func(text string) error) *pflag.Flag {
	return a.VarPF(&action{valueName, set}, name, short, help)
}

// Alone defines an option without a value.
func (a Actions) Alone(name, short, help string, do func()) {
	a.With(name, short, "bool", help, func(text string) error {
		if text != "true" {
			return errors.New("it takes no value")
		}
		do()
		return nil
	}).NoOptDefVal = "true"
}

type action struct {
	valueName string
	set       func(text string) error
}

func (s *action) String() string        { return "" }
func (s *action) Type() string          { return s.valueName }
func (s *action) Set(text string) error { return s.set(text) }

// Descriptor returns a function for [Actions.With]. The function reads the number of a file
// descriptor, and stores it in *to.
func Descriptor(to *int) func(text string) error {
	return func(text string) error {
		n, err := strconv.Atoi(text)
		if err != nil || n < 0 {
			return errors.New("it is not the number of a file descriptor")
		}
		*to = n
		return nil
	}
}

// Signal returns a function for [Actions.With]. The function reads the number of a signal, and
// stores it in *to. 0 means no signal.
func Signal(to *syscall.Signal) func(text string) error {
	return func(text string) error {
		n, err := strconv.Atoi(text)
		if err != nil || n < 0 || n > 64 {
			return errors.New("it is not the number of a signal")
		}
		*to = syscall.Signal(n)
		return nil
	}
}
