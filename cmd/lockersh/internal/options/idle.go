package options

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/lockerd/lockerd/internal/rules/shellword"
	"github.com/lockerd/lockerd/transport"
)

// maxSpelling is the length of the longest command that a message repeats in full, in bytes.
const maxSpelling = 300

// checkIdleShell refuses a command that only prepares its shell. In "lockersh --lock x cd DIR && job", the
// caller's shell takes the &&, and would run the job after the release. isUnquoted says that the user gave several words.
func (s *Options) checkIdleShell(words []string, literal, isUnquoted bool) error {
	text, isScript := shellText(words, literal)
	if isScript && strings.TrimSpace(text) == "" {
		return errors.New("the command is blank; is a variable not set? To only wait for the lock, give the command true")
	}
	mayHideWork := strings.ContainsAny(text, "`(<>") || strings.Contains(text, "$'") || strings.Contains(text, "$[")
	if mayHideWork {
		return nil
	}
	var shown string
	for _, command := range commandsOf(words, literal) {
		outline := shellChange(command, isUnquoted)
		if outline == "" && len(command) > 0 {
			return nil
		}
		shown = cmp.Or(shown, outline)
	}
	failsByItself := !isScript && words[0] != "cd" // some systems have a program cd
	if shown == "" || failsByItself {
		return nil
	}
	other := "to only wait for the lock, give the command true"
	if strings.HasSuffix(shown, " FILE") {
		other = "if the file is the job, write " + shellword.Quoted(shown)
	}
	if s.terminal && isScript && len(text) <= maxSpelling && transport.Printable(text) == text { // see nameWord
		shown = strings.TrimRight(text, "; ")
	}
	return fmt.Errorf("the command only prepares its own shell, so a job after && or ; would run without the lock; "+
		"put the whole line in quotes, as in lockersh OPTIONS %s; %s", shellword.Quoted(shown+" && JOB"), other)
}

// shellChange returns a simple command without its values if it only changes its shell, and otherwise "".
// A file for "." may be the job itself, so it counts only if the user has not quoted the command.
func shellChange(command []string, isUnquoted bool) string {
	if len(command) == 0 {
		return ""
	}
	start := slices.IndexFunc(command, func(word string) bool { return !isAssignment(word) })
	if start < 0 {
		return "NAME=VALUE"
	}
	name, args := command[start], command[start+1:]
	hasOperand := slices.ContainsFunc(args, func(word string) bool { return !strings.HasPrefix(word, "-") })
	switch {
	case lists("cd chdir pushd", name):
		return name + " DIR"
	case lists(". source", name) && isUnquoted && len(args) > 0:
		return name + " FILE"
	case lists("popd unset unalias shift", name),
		lists("export readonly declare typeset alias umask ulimit shopt setenv", name) && hasOperand, // otherwise they print
		name == "set" && len(args) > 0 && !lists("-o +o", args[len(args)-1]),
		lists("module conda mamba nvm", name) && len(args) > 0 && lists("load add purge activate use", args[0]):
		return name + " ..."
	}
	return ""
}
