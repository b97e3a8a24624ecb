package systest

import (
	"path/filepath"
	"testing"
)

// The desk names its node in the environment, so no report goes to a default port.
func TestRefusedLineFailsItsJobUntilItIsMended(t *testing.T) {
	d, _ := newLedgerDesk(t)
	const check = "lockctl jobs --named --check --within 1h"
	d.expect(0, "^OK", "lockersh --lock first --job first true; "+check)
	for _, c := range []struct{ refused, listed, mended string }{
		{"--lock db --job backup secret '>log'", "db", "--lock db --job backup"},
		{"--timeout --lock db --job backup secret", "db", "--lock db --job backup"},
		{"--lock db --job backup --ticket @secret secret", "db", "--lock db --job backup"},
		{"--lock '' --job backup secret", "refused-line", "--lock db --job backup"},
		{"--lock 'd b' --job backup secret", "refused-line", "--lock db --job backup"},
		{"--lock db:main --job copy secret", "refused-line", "--name db:main --job copy"},
		{"--lock sim --take cpu= --job sim secret", "sim", "--lock sim --take cpu=1 --slots cpu=2 --job sim"},
		{"--lock night --once secret secret", "night", "--lock night --once 1h"},
	} {
		d.expect(64, "%Error", "lockersh "+c.refused)
		d.expect(1, "\n"+c.listed+": [^\n]*exit 64", check)
		d.expect(1, "^$", "{ lockctl jobs --json; lockctl history --json; } | grep secret")
		d.expect(0, "^OK", "lockersh "+c.mended+" true; "+check)
	}
	d.expect(0, "^OK", "lockersh --lock db true '>log' 2>/dev/null || lockctl jobs --check")
}

func TestNamedJobCountsOnATerminal(t *testing.T) {
	needInterpreters(t, "python3")
	d, _ := newLedgerDesk(t)
	d.env = append(d.env, "PYTHONPATH="+must1(filepath.Abs("../client/python"))(t))
	const onTerminal = `python3 -B -c 'import os, subprocess, sys; subprocess.call(sys.argv[1:], stderr=os.openpty()[1])' `
	d.expect(0, "^OK", onTerminal+"lockersh --lock typed false; lockctl jobs --check")
	d.expect(1, "FAILED", onTerminal+"lockersh --lock shell --job deploy false; lockctl jobs --check shell")
	d.expect(1, "FAILED", onTerminal+`python3 -B -c 'import lockerd
with lockerd.Lock("python", job="deploy"): 1/0'; lockctl jobs --check python`)
}
