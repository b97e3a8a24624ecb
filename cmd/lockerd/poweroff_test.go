package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func TestOnlyStatusZeroInTimeMeansOff(t *testing.T) {
	for _, c := range []struct {
		script, want string
		timeout      time.Duration
	}{
		{`[ $# = 0 ]`, "<nil>", time.Minute},
		{`seq 9999; cat; exit 1`, `action=off\nnodename=n7\nplug=n7"`, time.Minute},
		{`kill -9 $$`, "killed", time.Minute},
		{`sleep 30; true`, "no result within", 50 * time.Millisecond},
	} {
		p := powerOff{command: filepath.Join(t.TempDir(), "power off"), timeout: c.timeout}
		if err := os.WriteFile(p.command, []byte("#!/bin/sh\n"+c.script+"\n"), 0o700); err != nil {
			t.Fatal(err)
		}
		if got := fmt.Sprint(p.run(t.Context(), "n7")); !strings.Contains(got, c.want) || len(got) > 3*maxTail {
			t.Errorf("%s: got %q, want %q", c.script, got, c.want)
		}
	}
}
