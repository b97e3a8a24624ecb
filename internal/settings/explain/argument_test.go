package explain

import (
	"os/exec"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/transport"
)

func TestShellReadsTheNameFromAdvice(t *testing.T) {
	for _, name := range []string{"a/b", "it's", "café", "caf\xe9", "-\xe91", "\xe9'\"%s\\n$(echo)`echo`*!", "a\x1b[2J\u202e", "\uefe9"} {
		word := Argument(transport.ToUTF8(name))
		got, err := exec.Command("/bin/sh", "-c", "printf %s "+strings.TrimPrefix(word, "-- ")).Output()
		if err != nil || string(got) != name || transport.Printable(word) != word {
			t.Errorf("%q is spelled %q, which the shell reads as %q (%v)", name, word, got, err)
		}
	}
}
