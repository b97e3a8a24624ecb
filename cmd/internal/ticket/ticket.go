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

// Read returns the ticket that a value names: the value itself, or the content of a file for @FILE.
// Other users of a host can see a command line, but need not be able to read the file.
func Read(value string) (string, error) {
	option := "--ticket"
	if path, ok := strings.CutPrefix(value, "@"); ok {
		b, err := head(path)
		if err != nil {
			return "", fmt.Errorf("--ticket: %w", err)
		}
		option, value = "--ticket "+transport.Excerpt(value), string(b)
	}
	t, err := transport.ParseTicket(value)
	if err != nil {
		return "", fmt.Errorf("%s: %w", option, err)
	}
	return t.Text(), nil
}

func head(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return io.ReadAll(io.LimitReader(f, maxFile))
}
