package suggest

import (
	"errors"
	"fmt"
	"testing"
)

func TestOnlyARealHintReplacesTheGeneralAdvice(t *testing.T) {
	known := []string{"--lock"}
	for want, err := range map[string]error{
		"file: unknown; did you mean --lock?":        fmt.Errorf("file: %w", Add(errors.New("unknown"), "--lokc", known)),
		"unknown; see --help":                        Add(errors.New("unknown"), "--banana", known),
		`bad value "x; did you mean y?"; see --help`: errors.New(`bad value "x; did you mean y?"`),
	} {
		if got := Or(err, "; see --help").Error(); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
