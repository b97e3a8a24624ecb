package main

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	typos "github.com/lockerd/lockerd/internal/settings/suggest"
)

const releaseHint = "did you mean break? It ends the holder's job. For a reservation, use unreserve; for a lock of your shell, lockersh --release"

const (
	holdersHint = "lockctl why LOCK shows the holders of a lock, and lockctl locks shows all"
	lockHint    = "to run a command under a lock, use lockersh --lock NAME -- COMMAND; lockctl reserve holds one without a process, and lockctl locks lists them"
)

// otherWords has hints for the words that users know from other tools. Aliases would be dangerous:
// a user who types "unlock" may not want to end a job.
var otherWords = map[string]string{
	"list":    "did you mean locks?",
	"ls":      "did you mean locks?",
	"holders": holdersHint,
	"holder":  holdersHint,
	"owner":   holdersHint,
	"lock":    lockHint,
	"acquire": lockHint,
	"unlock":  releaseHint,
	"release": releaseHint,
	"pools":   "did you mean slots?",
	"pool":    "did you mean slots?",
	"queue":   "did you mean why?",
	"nodes":   "did you mean members, or hosts?",
	"undrain": "did you mean resume --node?",
	"unpause": "did you mean resume?",
	"backup":  "did you mean snapshot save?",
	"restore": "did you mean snapshot restore?",
}

// knownCommand checks the arguments of a command that has only subcommands.
func knownCommand(cmd *cobra.Command, args []string) error {
	if len(args) == 0 {
		return nil
	}
	var known []string
	for _, c := range cmd.Commands() {
		known = append(known, c.Name())
	}
	hint := cmp.Or(suggest(args[0], known), "; see "+cmd.CommandPath()+" --help")
	if other := otherWords[strings.ToLower(args[0])]; other != "" && !cmd.HasParent() {
		hint = "; " + other
	}
	return fmt.Errorf("unknown command %q for %q%s", args[0], cmd.CommandPath(), hint)
}

// suggest returns "; did you mean WORD?", or "". The known words are names as the HTTP API sends them.
func suggest(typed string, known []string) string {
	shown := make([]string, len(known))
	for i, word := range known {
		shown[i] = plain(word)
	}
	return typos.Hint(typed, shown)
}
