package main

import (
	"fmt"

	"github.com/spf13/cobra"

	typos "github.com/lockerd/lockerd/internal/suggest"
)

// knownCommand checks the arguments of a command that has only subcommands.
func knownCommand(cmd *cobra.Command, args []string) error {
	if len(args) == 0 {
		return nil
	}
	var known []string
	for _, c := range cmd.Commands() {
		known = append(known, c.Name())
	}
	return fmt.Errorf("unknown command %q for %q%s", args[0], cmd.CommandPath(), suggest(args[0], known))
}

// suggest returns "; did you mean WORD?", or "". The known words are names as the HTTP API sends them.
func suggest(typed string, known []string) string {
	shown := make([]string, len(known))
	for i, word := range known {
		shown[i] = plain(word)
	}
	return typos.Hint(typed, shown)
}
