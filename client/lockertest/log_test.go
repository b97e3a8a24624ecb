package lockertest

import (
	"log"
	"os"
	"testing"
)

func TestStandardLogStaysAsItIs(t *testing.T) {
	Start(t)
	if log.Flags() != log.LstdFlags || log.Writer() != os.Stderr {
		t.Errorf("package log has the flags %d, and writes to a %T", log.Flags(), log.Writer())
	}
}
