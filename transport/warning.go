package transport

import (
	"strings"

	"github.com/lockerd/lockerd/internal/rules/warning"
)

func warningKind(rest []byte) (string, *Fault) {
	kind := firstWord(rest)
	if len(kind) > warning.MaxKind || strings.Trim(kind, "abcdefghijklmnopqrstuvwxyz_") != "" {
		return "", Faultf(WordBadRequest, "warning_kind needs a word of at most %d small letters, not %s", warning.MaxKind, quote(kind))
	}
	return kind, nil
}
