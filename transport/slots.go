package transport

import (
	"strconv"
	"strings"

	"github.com/lockerd/lockerd/internal/rules/request"
)

// JoinSlots formats the slot numbers of a hold that has so many locks: commas between the numbers of
// one lock, and a colon between two locks.
func JoinSlots(numbers []uint32, locks int) string {
	var b []byte
	each := max(1, len(numbers)/max(1, locks))
	for i, n := range numbers {
		if i%each != 0 {
			b = append(b, ',')
		} else if i > 0 {
			b = append(b, ':')
		}
		b = strconv.AppendUint(b, uint64(n), 10)
	}
	return string(b)
}

// SlotsOf returns the part of a hold's slot numbers that belongs to one of its locks.
func SlotsOf(numbers []uint32, locks []string, name string) []uint32 {
	return request.NumbersOf(numbers, nil, locks, name)
}

// parseSlots is the inverse of JoinSlots.
func parseSlots(text string) (numbers []uint32, err error) {
	for word := range strings.SplitSeq(strings.ReplaceAll(text, ":", ","), ",") {
		n, err := strconv.ParseUint(word, 10, 32)
		if err != nil || len(numbers) == MaxTake {
			return nil, ErrReply
		}
		numbers = append(numbers, uint32(n))
	}
	return numbers, nil
}
