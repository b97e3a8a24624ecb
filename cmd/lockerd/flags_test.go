package main

import (
	"testing"

	"github.com/spf13/pflag"

	"github.com/lockerd/lockerd/cmd/internal/getopttest"
)

func TestAbbreviations(t *testing.T) {
	getopttest.Abbreviations(t, "lockerd", func() *pflag.FlagSet { return flags(&options{}) })
}

func TestShortHelpFitsAScreen(t *testing.T) { getopttest.ShortHelp(t, shortHelp, flags(&options{})) }
