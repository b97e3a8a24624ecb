package getopt

import (
	"slices"
	"strings"

	"github.com/spf13/pflag"
)

// This file reads what is still clear in a command line that has errors.

// Salvage is [ParseCommand] without its errors. It returns the words from "--" or from the command on, and the names of
// the flags that lack a valid value. It stops at a word that may be the command, because the options after that word
// would belong to another program.
func Salvage(fs *pflag.FlagSet, args []string) (rest, unset []string) {
	for len(args) > 0 && args[0] != "--" && looksLikeOption(args[0]) {
		uses, err := resolve(fs, args[0], args[1:])
		args = args[1:]
		if err != nil {
			args = skipValue(args)
			continue
		}
		for _, u := range uses {
			after, err := u.apply(fs, args)
			if err != nil {
				after, unset = skipValue(args), append(unset, u.flag.Name)
			}
			args = after
		}
	}
	return args, unset
}

// skipValue drops the word after a wrong option, if that word is not the command. In "--timeout $EMPTY backup", it is.
func skipValue(args []string) []string {
	if len(args) == 0 || looksLikeOption(args[0]) {
		return args
	}
	if args[0] == "" || isNumber(args[0]) || strings.Contains(args[0], "=") || slices.Contains(args, "--") {
		return args[1:]
	}
	return args
}
