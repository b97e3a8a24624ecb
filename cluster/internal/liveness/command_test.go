package liveness

import (
	"strings"
	"testing"

	"github.com/lockerd/lockerd/internal/host/procfs"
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

func TestHelpersShowNoArgumentsOfTheirOwn(t *testing.T) {
	for cmdline, want := range map[string]string{
		procfs.RunnerName + "\x00settings\x00make\x00all\x00":              "make\x00all\x00",
		procfs.DescriptorKeeperName + "\x001ms\x00221\x000\x00-n\x009\x00": "",
		"make\x00" + procfs.DescriptorKeeperName + "\x00":                  "make\x00" + procfs.DescriptorKeeperName + "\x00",
	} {
		if got := string(withoutRunner([]byte(cmdline))); got != want {
			t.Errorf("%q: got %q, want %q", cmdline, got, want)
		}
	}
}
