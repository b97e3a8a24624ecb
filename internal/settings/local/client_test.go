package local

import (
	"os"
	"path/filepath"
	"testing"
)

func TestStartSaysHowTheServerEnded(t *testing.T) {
	for script, want := range map[string]string{
		"echo first >&2; echo last >&2": `it has ended with the message "last"`,
		"exit 1":                        "it has ended without a message",
		"echo >&2":                      "it has ended without a message",
		"kill -9 $$":                    "it has ended without a message",
	} {
		dir := t.TempDir()
		t.Setenv("PATH", dir)
		log := filepath.Join(dir, "log")
		for path, text := range map[string]string{
			filepath.Join(dir, "lockerd"): "#!/bin/sh\n" + script + "\n",
			log:                           "a line of an earlier server\n",
		} {
			if err := os.WriteFile(path, []byte(text), 0o700); err != nil {
				t.Fatal(err)
			}
		}
		want += "; see " + log
		if err := start(t.Context(), dir); err == nil || err.Error() != want {
			t.Errorf("%s: got %v, want %s", script, err, want)
		}
	}
}

func TestStateOfAnEarlierVersionStaysInUse(t *testing.T) {
	usual, old := t.TempDir(), t.TempDir()
	for _, c := range []struct {
		usual, old string
		usedOld    bool
		want       string
	}{
		{usual, old + "/none", true, usual},
		{usual, old, true, old},
		{usual, old, false, usual},
		{usual + "/none", old, false, old},
	} {
		if got := keepOld(c.usual, c.old, c.usedOld); got != c.want {
			t.Errorf("%+v: got %s", c, got)
		}
	}
}
