package liveness

import (
	"strings"
	"testing"
)

func TestCutLeavesNoPartOfASecret(t *testing.T) {
	const option, secret = "\x00--ticket=17-", "0123456789abcdef0123456789abcdef"
	for kept := 1; kept < len(secret); kept++ {
		start := strings.Repeat("x", maxCommand-len(option)-kept) + option
		if got := string(beginning([]byte(start + secret))); got != start {
			t.Errorf("cut after %d digits: the line ends with %q", kept, strings.TrimLeft(got, "x"))
		}
	}
	const short = "export\x00run1-20270105162500"
	if got := string(beginning([]byte(short))); got != short {
		t.Errorf("got %q, want %q", got, short)
	}
}
