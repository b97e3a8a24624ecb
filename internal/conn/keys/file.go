package keys

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
)

const (
	// MaxKeys is the largest number of keys in a file. A rotation needs two. The limit is low
	// because a node gossips the ids of all its keys, and gossip messages are small.
	MaxKeys = 4

	maxFile = 1 << 20 // bytes of a file with keys or certificates
)

// Files names the files with the credentials of a node or a program. Unused names are empty.
type Files struct {
	Keys string // cluster keys, one on each line

	// These PEM files are for a site with its own authority. If CA is set, TLS uses only
	// them, and the cluster keys are only for gossip and tokens.
	Cert, CertKey, CA string
}

// FromEnvironment returns the files that the environment names for clients.
func FromEnvironment(getenv func(string) string) Files {
	get := func(name string) string { return trim(getenv("IPCLOCKER_" + name)) }
	return Files{Keys: get("KEY_FILE"), Cert: get("TLS_CERT"), CertKey: get("TLS_KEY"), CA: get("TLS_CA")}
}

// trim removes a byte-order mark, white space and quotes around a value. Editors and environment
// files often leave these.
func trim(s string) string {
	return strings.Trim(strings.TrimSpace(strings.TrimPrefix(s, "\ufeff")), `"'`)
}

// ReadFile reads a key file.
func ReadFile(path string) ([]Key, error) {
	text, err := readFile("key file", path)
	if err != nil {
		return nil, err
	}
	return parseFile(path, text)
}

// IsSecret reports whether a supposed file name looks like a key or a token. No message may show it.
func IsSecret(name string) bool {
	return strings.HasPrefix(name, "lockerd-") && strings.Contains(name, "-1.") && len(name) > 2*secretSize || strings.Contains(name, privateMark)
}

// privateMark is in every PEM text with a private key, such as a token file.
const privateMark = "PRIVATE KEY-----"

// readFile returns the content of a small text file. The parameter what describes the file in
// errors, for example "key file".
func readFile(what, path string) ([]byte, error) {
	if IsSecret(path) {
		return nil, fmt.Errorf("the name of the %s is itself a key or a token: save it in a file, and give the file's name", what)
	}
	f, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("read the %s: %w", what, err)
	}
	defer f.Close()
	text, err := io.ReadAll(io.LimitReader(f, maxFile+1))
	switch {
	case err != nil:
		return nil, fmt.Errorf("read the %s: %w", what, err)
	case len(text) > maxFile:
		return nil, fmt.Errorf("%s is longer than %d bytes, so it is not a %s", path, maxFile, what)
	case bytes.IndexByte(text, 0) >= 0:
		return nil, fmt.Errorf("the %s %s is binary or UTF-16: save it as plain text", what, path)
	}
	return bytes.TrimPrefix(text, []byte("\ufeff")), nil
}

// parseFile reads one key from each line. It skips empty lines, comments after # and repeated
// keys.
func parseFile(path string, text []byte) (list []Key, err error) {
	lines := strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(string(text))
	for i, line := range strings.Split(lines, "\n") {
		line, _, _ = strings.Cut(line, "#")
		if line = trim(line); line == "" {
			continue
		}
		k, err := parseLine(line)
		switch {
		case err != nil:
		case len(list) > 0 && k.role != list[0].role:
			err = fmt.Errorf("this key is for the role %v, but the first one is for the role %v: use one role in a file", k.role, list[0].role)
		case indexOf(list, k.ID()) >= 0:
		case len(list) == MaxKeys:
			err = fmt.Errorf("a file can have at most %d keys: remove the old ones", MaxKeys)
		default:
			list = append(list, k)
		}
		if err != nil {
			return nil, fmt.Errorf("key file %s, line %d: %w", path, i+1, err)
		}
	}
	if len(list) == 0 {
		return nil, fmt.Errorf("key file %s: %w", path, errNoKey)
	}
	return list, nil
}

var errNoKey = errors.New("it has no key: lockctl keygen makes one")

func indexOf(list []Key, id string) int {
	return slices.IndexFunc(list, func(k Key) bool { return k.ID() == id })
}
