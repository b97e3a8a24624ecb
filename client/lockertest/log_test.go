package lockertest

import (
	"log"
	"os"
	"testing"
)

// With -json, package testing replaces os.Stderr later.
var stderr = os.Stderr

func TestStandardLogStaysAsItIs(t *testing.T) {
	Start(t)
	if log.Flags() != log.LstdFlags || log.Writer() != stderr {
		t.Errorf("package log has the flags %d, and writes to a %T", log.Flags(), log.Writer())
	}
}
