// Package ticket reads the value of the option --ticket.
package ticket

import (
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/lockerd/lockerd/transport"
)

// maxFile is how many bytes of a file count. A ticket has at most 53.
const maxFile = 1024

// Variable has the ticket of a job with --guests.
const Variable = "LOCKER_TICKET"

// CheckHidden refuses a value that names none of the places of [Read]. Such a value may be the ticket
// itself, which other users of the host can see in a command line. The error does not repeat it.
func CheckHidden(value string) error {
	if value == "env" || value == "-" || strings.HasPrefix(value, "@") {
		return nil
	}
	return fmt.Errorf("--ticket does not take the ticket itself, because ps shows it to other users: give @FILE, - for standard input, or env for %s", Variable)
}

// Read returns the ticket that a value names: the content of a file for @FILE, the first line of standard
// input for "-", Variable for "env", or else the value itself. If the ticket stays valid, call [CheckHidden] first.
func Read(value string) (_ string, err error) {
	option := "--ticket " + transport.Excerpt(value)
	switch {
	case value == "env":
		value = os.Getenv(Variable)
		if value == "" {
			return "", fmt.Errorf("--ticket env: %s is not set; lockersh --guests sets it, but ssh and sudo do not pass it on", Variable)
		}
	case value == "-":
		value, err = firstLine(os.Stdin)
	case strings.HasPrefix(value, "@"):
		value, err = head(value[1:])
	default:
		option = "--ticket"
	}
	if err != nil {
		return "", fmt.Errorf("--ticket: %w", err)
	}
	t, err := transport.ParseTicket(value)
	if err != nil {
		return "", fmt.Errorf("%s: %w", option, err)
	}
	return t.Text(), nil
}

func head(path string) (string, error) {
	f, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer f.Close()
	text, err := io.ReadAll(io.LimitReader(f, maxFile))
	return string(text), err
}

// firstLine reads byte by byte, because the rest of the input belongs to the command.
func firstLine(in io.Reader) (string, error) {
	line := make([]byte, maxFile)
	for i := range line {
		_, err := io.ReadFull(in, line[i:i+1])
		if err == io.EOF || line[i] == '\n' {
			return string(line[:i]), nil
		}
		if err != nil {
			return "", err
		}
	}
	return string(line), nil
}
