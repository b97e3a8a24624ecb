package main

import (
	"io"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/lockerd/lockerd/internal/settings/getopt"
)

// eachFlag calls do for every option of every command.
func eachFlag(do func(*cobra.Command, *pflag.Flag)) {
	var walk func(*cobra.Command)
	walk = func(c *cobra.Command) {
		c.LocalFlags().VisitAll(func(f *pflag.Flag) { do(c, f) })
		for _, sub := range c.Commands() {
			walk(sub)
		}
	}
	walk(newRoot(&getopt.Output{Writer: io.Discard}, io.Discard))
}

func TestIntegerOptionsAreDecimal(t *testing.T) {
	eachFlag(func(c *cobra.Command, f *pflag.Flag) {
		if !strings.HasPrefix(strings.TrimPrefix(f.Value.Type(), "u"), "int") {
			return
		}
		if err := f.Value.Set("010"); err != nil || strings.Trim(f.Value.String(), "[]") != "10" {
			t.Errorf("%s --%s 010 is read as %s, %v", c.CommandPath(), f.Name, f.Value, err)
		}
	})
}

// With an empty --connect, lockbench would measure its own servers instead of the user's.
func TestEmptyConnectIsRefused(t *testing.T) {
	for option, refused := range map[string]bool{"--connect": true, "--lockerd": false} {
		var errs strings.Builder
		code := run(t.Context(), []string{"pairs", "--clients", "0", option, ""}, io.Discard, &errs)
		if code != exitUsage || strings.Contains(errs.String(), option+" is empty") != refused {
			t.Errorf("%s: exit code %d, error %q; want it refused as empty: %v", option, code, &errs, refused)
		}
	}
}
