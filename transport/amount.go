package transport

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"github.com/lockerd/lockerd/internal/rules/request"
)

// Amount asks for Take slots of one of the locks of a request. The pool has Count slots, unless the
// cluster has stored a count. Count may then be 0.
type Amount struct {
	Lock        string
	Take, Count uint32
}

func (a Amount) appendTo(dst []byte) []byte {
	return appendLine(dst, "amount", a.Lock, strconv.FormatUint(uint64(a.Take), 10), strconv.FormatUint(uint64(a.Count), 10))
}

// takeAmount reads "NAME TAKE [COUNT]".
func (x *Extras) takeAmount(rest []byte) *Fault {
	first, rest := word(rest)
	second, rest := word(rest)
	lock, fault := name("lock name", string(first))
	take, badTake := strconv.ParseUint(string(second), 10, 32)
	count, badCount := strconv.ParseUint(cmp.Or(firstWord(rest), "0"), 10, 32)
	switch {
	case fault != nil:
		return fault
	case badTake != nil || badCount != nil || take < 1 || take > MaxTake:
		return Faultf(WordBadRequest, "amount needs a lock, a whole number from 1 to %d, and perhaps a count", MaxTake)
	case len(x.Amounts) == MaxNames || slices.ContainsFunc(x.Amounts, func(a Amount) bool { return a.Lock == lock }):
		return Faultf(WordBadRequest, "a request can have one amount for each of its locks, so this one for %s is too many", quote(lock))
	}
	x.Amounts = append(x.Amounts, Amount{lock, uint32(take), uint32(count)})
	return nil
}

func (q *Request) hasStrayAmount() bool {
	return slices.ContainsFunc(q.Amounts, func(a Amount) bool { return !slices.Contains(q.Locks, a.Lock) })
}

// JoinNumbers is [JoinSlots] for a hold that may have another amount of each lock: see Status.Takes. A
// lock without slots has an empty part.
func JoinNumbers(numbers, takes []uint32, locks int) string {
	if len(takes) == 0 {
		return JoinSlots(numbers, locks)
	}
	parts := make([]string, locks)
	for i := range parts {
		parts[i] = JoinSlots(request.Part(numbers, takes, locks, i), 1)
	}
	return strings.Join(parts, ":")
}

// parseNumbers is the inverse of JoinNumbers.
func parseNumbers(text string) (numbers, takes []uint32, err error) {
	for part := range strings.SplitSeq(text, ":") {
		var own []uint32
		if part != "" {
			own, err = parseSlots(part)
		}
		numbers, takes = append(numbers, own...), append(takes, uint32(len(own)))
		if err != nil || len(numbers) > MaxTake || len(takes) > MaxNames {
			return nil, nil, ErrReply
		}
	}
	return numbers, takes, nil
}
