package transport

import "strconv"

// This file has the setting "order", with which LOCKs on different connections keep their order.

// Order links a LOCK to the one before it. Both numbers are random, and each attempt has a new one.
type Order struct {
	Own     uint64 // one later LOCK may name this number; 0 = none will
	Earlier uint64 // the node first passes on the LOCK with this number; 0 = none
}

func (o Order) appendTo(dst []byte) []byte {
	if o == (Order{}) {
		return dst
	}
	return appendLine(dst, "order", strconv.FormatUint(o.Own, 10), strconv.FormatUint(o.Earlier, 10))
}

func parseOrder(rest []byte) (Order, *Fault) {
	first, more := word(rest)
	own, ownErr := strconv.ParseUint(string(first), 10, 64)
	earlier, err := strconv.ParseUint(firstWord(more), 10, 64)
	if ownErr != nil || err != nil {
		return Order{}, Faultf(WordBadRequest, "order needs two whole numbers, not %s", quote(string(rest)))
	}
	return Order{Own: own, Earlier: earlier}, nil
}
