package main

import (
	"strings"
	"testing"
)

func TestSlotNumberAsAnArgumentNamesTheOption(t *testing.T) {
	for args, named := range map[string]bool{"pause gpu 1": true, "pause gpu --slot 1 2": true, "resume gpu 1": true, "drain n1 1": false} {
		f := &fake{code: 200}
		code, _, errs := lockctl(t, serve(t, f), args)
		if code != 64 || f.path != "" || strings.Contains(errs, "--slot 0,2") != named {
			t.Errorf("%s: exit code %d, request for %q, printed %q", args, code, f.path, errs)
		}
	}
}
