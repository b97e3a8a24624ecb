package transport

import "strconv"

// Synced says that the client has waited for the writes of another process's hold, whose job has ended.
type Synced struct {
	Gone uint64 // the field writes.gone of that hold, from before the wait
	Boot string // the client's own
}

func (s *Synced) appendTo(dst []byte) []byte {
	if s == nil {
		return dst
	}
	return appendLine(dst, "synced", strconv.FormatUint(s.Gone, 10), s.Boot)
}

func parseSynced(rest []byte) (*Synced, *Fault) {
	number, more := word(rest)
	gone, err := strconv.ParseUint(string(number), 10, 63)
	if err != nil || gone == 0 || firstWord(more) == "" {
		return nil, Faultf(WordBadRequest, "synced needs the field writes.gone of the hold, and then a boot id")
	}
	boot, fault := name("boot id", firstWord(more))
	return &Synced{gone, boot}, fault
}
