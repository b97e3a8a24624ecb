package main

import (
	"context"
	"os/exec"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/lockerd/lockerd/cmd/internal/complete"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/call"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/options"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/settings/clientconfig"
	"github.com/lockerd/lockerd/internal/settings/getopt"
)

// completeWord is the first argument with which the completion scripts call lockersh. The words of the
// line follow, up to the cursor.
const completeWord = "__complete"

// printCompletions prints one completion on each line. Its status is 1 unless the last word is the name
// of a lock or a server. The shell then completes options or files.
func printCompletions(words []string) int {
	before, option, value := lastOption(words)
	fs := options.Flags()
	command, literal, err := getopt.ParseCommand(fs, before)
	if err != nil || literal || len(command) > 0 {
		return 1
	}
	if option == "lock" || option == "dhost" {
		_, value = complete.SplitList(value, ':')
	}
	var sources []complete.Source
	switch option {
	case "lock", "name", "take", "slots":
		sources = lockSources(fs, value)
	case "dhost":
		sources = []complete.Source{configuredServers}
	default:
		return 1
	}
	ctx, cancel := context.WithTimeout(context.Background(), complete.Patience)
	defer cancel()
	typed := strings.TrimSuffix(words[len(words)-1], value)
	var text strings.Builder
	for _, name := range complete.Names(ctx, value, sources...) {
		if option != "lock" || !strings.Contains(name, ":") { // --lock would split the name
			text.WriteString(typed + name + "\n")
		}
	}
	return program.Print(text.String())
}

// lastOption splits a line that ends with "--option value" or "--option=value". For another line,
// option is empty.
func lastOption(words []string) (before []string, option, value string) {
	n := len(words)
	switch {
	case n >= 1 && strings.HasPrefix(words[n-1], "-") && strings.Contains(words[n-1], "="):
		before = words[:n-1]
		option, value, _ = strings.Cut(words[n-1], "=")
	case n >= 2 && strings.HasPrefix(words[n-2], "-"):
		before, option, value = words[:n-2], words[n-2], words[n-1]
	}
	return before, strings.TrimLeft(option, "-"), value
}

func configuredServers(context.Context) []string {
	config, _ := clientconfig.Load()
	return config.Servers
}

// lockSources asks the servers that the typed options select. The line protocol lists only held locks.
// So lockctl, which also knows pools and the history, is asked too, unless the options name a server.
func lockSources(fs *pflag.FlagSet, prefix string) []complete.Source {
	args := []string{"--locklist", "--connect-tries=1"}
	for _, name := range []string{"dhost", "port", "path", "local", "ignore-defaults"} {
		if fs.Changed(name) {
			args = append(args, "--"+name+"="+fs.Lookup(name).Value.String())
		}
	}
	opt, err := options.Parse(args, false)
	if err != nil {
		return nil
	}
	s := call.New(&opt, time.Now())
	held := func(ctx context.Context) []string { return heldLocks(ctx, s.Request) }
	if fs.Changed("dhost") || fs.Changed("port") || fs.Changed("path") {
		return []complete.Source{held}
	}
	question := []string{completeWord, "why"}
	if s.Opt.Local {
		question = append(question, "--local")
	}
	return []complete.Source{held, func(ctx context.Context) []string {
		out, _ := exec.CommandContext(ctx, "lockctl", append(question, prefix)...).Output()
		return strings.Split(string(out), "\n") // complete.Names drops cobra's last line, which begins with a colon
	}}
}

func heldLocks(ctx context.Context, o locker.Options) (names []string) {
	l, err := locker.New(o)
	if err != nil {
		return nil
	}
	defer l.Close()
	held, _ := l.LockList(ctx)
	for _, e := range held {
		names = append(names, e.Lock)
	}
	return names
}
