package main

import (
	"bytes"
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/lockerd/lockerd/internal/settings/getopt"
)

// failingFarm fails after its second phase.
type failingFarm struct{}

func (failingFarm) validate() error { return nil }

func (failingFarm) run(context.Context, *program) (result, error) {
	return nil, unfinished{errors.New("no answer"), &farmResult{Start: phase{Seconds: 1}, Steady: phase{Seconds: 2}}}
}

func TestFailedFarmPrintsItsFinishedPhases(t *testing.T) {
	for _, json := range []bool{false, true} {
		var out bytes.Buffer
		p := &program{out: &getopt.Output{Writer: &out}, json: json}
		c := p.bind(&cobra.Command{}, failingFarm{})
		err := c.RunE(c, nil)
		if !errors.Is(err, errFailed) || !strings.Contains(out.String(), "steady") || strings.Contains(out.String(), "burst") {
			t.Errorf("got %v and %q, want a failure and the first two phases", err, &out)
		}
	}
}
