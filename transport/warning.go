package transport

import "strings"

func kindWord(key string, rest []byte, most int) (string, *Fault) {
	kind := firstWord(rest)
	if len(kind) > most || strings.Trim(kind, "abcdefghijklmnopqrstuvwxyz_") != "" {
		return "", Faultf(WordBadRequest, "%s needs a word of at most %d small letters, not %s", key, most, quote(kind))
	}
	return kind, nil
}
