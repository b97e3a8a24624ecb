package transport

import (
	"encoding/hex"
	"errors"
	"strconv"
	"strings"
)

// Ticket proves the right to use and to end a reservation.
type Ticket struct {
	Fence  uint64   // of the reservation
	Secret [16]byte // chosen at random by the client that reserves
}

// Text returns FENCE-HEX32.
func (t Ticket) Text() string {
	return strconv.FormatUint(t.Fence, 10) + "-" + hex.EncodeToString(t.Secret[:])
}

// errTicket does not quote the text, which may be most of a secret.
var errTicket = errors.New("not a ticket: a ticket is a number, a dash and 32 hexadecimal digits, as lockctl reserve prints it")

// ParseTicket is the inverse of [Ticket.Text]. It ignores white space, quotes and a byte order mark
// around the text.
func ParseTicket(text string) (Ticket, error) {
	fence, digits, _ := strings.Cut(strings.Trim(text, " \t\r\n\"'\u00a0\ufeff"), "-")
	n, err := strconv.ParseUint(fence, 10, 64)
	secret, ok := parseSecret(digits)
	if err != nil || n == 0 || !ok {
		return Ticket{}, errTicket
	}
	return Ticket{n, secret}, nil
}

func parseSecret(digits string) (secret [16]byte, ok bool) {
	b, err := hex.DecodeString(digits)
	copy(secret[:], b)
	return secret, err == nil && len(b) == len(secret) && secret != [16]byte{}
}
