package tie

import (
	"bufio"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"strings"
)

// Secret opens a tie. Request ids show only its hash, so a client that learns an id cannot end the hold.
type Secret [16]byte

// ParseSecret reads 32 hexadecimal digits.
func ParseSecret(text string) (Secret, bool) {
	b, err := hex.DecodeString(text)
	if err != nil || len(b) != len(Secret{}) {
		return Secret{}, false
	}
	return Secret(b), true
}

// Key returns the start of the secret's SHA-256.
func (s Secret) Key() Key {
	sum := sha256.Sum256(s[:])
	return Key(sum[:])
}

// Key names the ties of a program. It is the start of the program's request ids.
type Key [10]byte

// KeyOf returns the key of the ties that would cover a request.
func KeyOf(id [16]byte) Key { return Key(id[:]) }

// MarshalText implements encoding.TextMarshaler.
func (k Key) MarshalText() ([]byte, error) { return hex.AppendEncode(nil, k[:]), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (k *Key) UnmarshalText(text []byte) error {
	if len(text) != 2*len(k) {
		return fmt.Errorf("the key of a tie has %d digits, not %d", 2*len(k), len(text))
	}
	_, err := hex.Decode(k[:], text)
	return err
}

// Answer is a server's last line on a tie. The server keeps the connection only after Accepted.
type Answer string

const (
	Accepted Answer = "tied yes"
	Watched  Answer = "tied watched"  // a node watches the process, so it needs no ties
	Indirect Answer = "tied indirect" // a proxy may be in between
	Off      Answer = "tied off"      // the server takes no ties
	Full     Answer = "tied full"     // the user's share of the server's connections is used up

	unknown Answer = "" // the server knows no ties, as one of IPC::Locker
)

// cause tells a user why a server has refused a tie. It is empty for the answers that say nothing about that.
func (a Answer) cause() string {
	switch a {
	case Indirect:
		return "its connection does not reach a server directly, but through a proxy, a tunnel or a UNIX socket"
	case Off:
		return "the servers have --hangup-grace off"
	case Full:
		return "the user's share of the servers' connections is used up"
	}
	return ""
}

// After Accepted, the client says with these lines whether the tie is whole. A new tie is not.
const (
	lineWhole   = "whole"
	linePartial = "partial"
)

// maxGreeting bounds what a server may send on a tie, in bytes.
const maxGreeting = 4096

// readAnswer reads up to the server's answer.
func readAnswer(r io.Reader) (Answer, error) {
	lines := bufio.NewScanner(io.LimitReader(r, maxGreeting))
	for lines.Scan() {
		switch word, _, _ := strings.Cut(lines.Text(), " "); word {
		case "tied":
			return Answer(lines.Text()), nil
		case "version":
			return unknown, nil
		case "error":
			return "", errors.New(lines.Text())
		}
	}
	return "", errors.Join(io.ErrUnexpectedEOF, lines.Err())
}

// Follow reads an accepted tie on a server, and passes each change to setCover. It returns io.EOF if the
// input has ended between two lines.
func Follow(r io.Reader, setCover func(Cover)) error {
	lines := bufio.NewReaderSize(r, 16)
	for {
		line, err := lines.ReadSlice('\n')
		if err != nil && len(line) == 0 {
			return err
		}
		switch word := strings.TrimSpace(string(line)); {
		case err == nil && word == "":
		case err == nil && word == lineWhole:
			setCover(Whole)
		case err == nil && word == linePartial:
			setCover(Partial)
		default:
			return fmt.Errorf("%q has no meaning on a tie", line)
		}
	}
}
