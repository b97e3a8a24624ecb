package view

import (
	"testing"

	"github.com/lockerd/lockerd/cluster/api"
)

func TestWhyNamesTheProgramOfAShell(t *testing.T) {
	for _, c := range []struct{ line, reported, want string }{
		{"/bin/sh -c cd dir && ./job secret", "job", "job"},
		{"sh -c cd dir && ./job secret", "job", "job"},
		{"/bin/bash ./job secret", "job", "job"},
		{"/bin/sh -c make secret", "", "make"},
		{"python3 train.py", "wrapper", "python3"},
		{"", "job", ""},
	} {
		why := api.Why{Holders: []api.Holder{{Hold: api.Hold{Program: c.reported}, Command: c.line}}}
		HideArguments(why)
		if got := why.Holders[0].Command; got != c.want {
			t.Errorf("%q: got %q, want %q", c.line, got, c.want)
		}
	}
}
