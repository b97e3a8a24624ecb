package options

import (
	"cmp"
	"path/filepath"
	"slices"
	"strings"
)

var (
	// preparations are the commands and words that surround the real program in a command line.
	preparations = []string{
		"cd", "pushd", "export", "unset", "set", "source", ".", "umask", "ulimit", "trap", "module", "mkdir", "for",
		"test", "true", "false", ":", "read", "echo", "printf", "exit", "break", "continue", "wait",
		"if", "while", "until", "then", "else", "elif", "fi", "do", "done", "{", "}",
	}

	// prefixes are the words that another command follows.
	prefixes = []string{"exec", "env", "time", "nice", "nohup", "command", "{", "!", "if", "while", "until", "then", "else", "elif", "do"}
)

func lists(list, word string) bool { return slices.Contains(strings.Fields(list), word) }

// runsScripts reports whether the first argument of a program is a script, unless it is an option.
func runsScripts(program string) bool {
	return slices.Contains([]string{
		"sh", "ash", "bash", "dash", "ksh", "zsh", "csh", "tcsh", "fish", "python", "pypy", "perl", "ruby", "node", "nodejs", "php", "lua", "tclsh", "Rscript", "julia",
	}, strings.TrimRight(program, "0123456789."))
}

// programNames returns the label of a command, which everybody may read. Arguments and variables may be secrets,
// so it adds only the script of an interpreter, as in "python3 train.py". It looks at no file.
//
// Earlier releases added any first argument that was a file, or named a wrapper. former is that name, which must not be shown.
func programNames(words []string, literal bool) (label, former string) {
	var parameters []string // of sh -c, from $0 on
	if _, isScript := shellText(words, literal); isScript && literal {
		parameters = words[3:]
	}
	for _, command := range commandsOf(words, literal) {
		command = withoutPrefixes(command)
		if len(command) == 0 {
			continue
		}
		if setsParameters(command) {
			parameters = nil
		}
		if wrapped := wrappedCommand(command[0], parameters); len(wrapped) > 0 {
			inner, _ := programNames(wrapped, true)
			return inner, label
		}
		if limited := limitedCommand(command); len(limited) > 0 {
			if wrapped := wrappedCommand(limited[0], parameters); len(wrapped) > 0 {
				limited = wrapped
			}
			inner, _ := programNames(limited, true)
			wrapper := filepath.Base(command[0])
			return cmp.Or(inner, wrapper), wrapper
		}
		if strings.ContainsAny(command[0], "=@<>") {
			break
		}
		// Inside [[ ]], the word after && is a value, so a test that is split there ends the search.
		if command[0] == "[" || command[0] == "[[" && command[len(command)-1] == "]]" {
			command = []string{"test"}
		}
		if command[0] == "[[" {
			return cmp.Or(label, "test"), former
		}
		name, argument, long := filepath.Base(command[0]), "", ""
		if len(command) > 1 {
			argument = command[1]
			long = name + " " + filepath.Base(argument)
		}
		switch script := afterSwitches(name, command[1:]); {
		case runsScripts(name) && isPlainPath(argument):
			return long, ""
		case isPlainPath(script):
			return name + " " + filepath.Base(script), name
		case !slices.Contains(preparations, command[0]) && (name != "conda" || argument != "activate"):
			return name, long
		case label == "":
			label, former = name, long
		}
	}
	return label, former
}

func isPlainPath(word string) bool {
	return word != "" && !strings.ContainsAny(word[:1], "-+~") && !strings.ContainsAny(word, "$=@:<>*?")
}

// afterSwitches returns the first argument after the usual switches of an interpreter, as in python3 -u, or "".
// The lock table lists the same interpreters, so that a job keeps the results that it had under their names.
func afterSwitches(interpreter string, args []string) string {
	var letters string
	switch interpreter {
	case "sh", "bash":
		letters = "eluvx"
	case "python", "python3":
		letters = "BEIOmsu" // the module after -m stands for a script
	case "perl":
		letters = "Tw"
	default:
		return ""
	}
	for _, word := range args {
		isSwitch := len(word) > 1 && word[0] == '-' && strings.Trim(word[1:], letters) == ""
		includesModule := isSwitch && strings.Contains(word[:len(word)-1], "m")
		if !isSwitch || includesModule {
			return word
		}
	}
	return ""
}

// shellText returns the text that a shell reads, if the command has one.
func shellText(words []string, literal bool) (text string, isScript bool) {
	switch {
	case !literal:
		return strings.Join(words, " "), true
	case len(words) > 2 && strings.HasSuffix(words[0], "sh") && slices.Contains([]string{"-c", "-ec", "-lc", "-xc"}, words[1]):
		return words[2], true
	}
	return "", false
}

func commandsOf(words []string, literal bool) [][]string {
	if text, isScript := shellText(words, literal); isScript {
		return simpleCommands(text)
	}
	return [][]string{words}
}

// setsParameters reports whether a command may give "$@" other words.
func setsParameters(command []string) bool {
	isValue := func(word string) bool { return word == "--" || strings.IndexAny(word, "-+") != 0 && word != "pipefail" }
	return command[0] == "set" && slices.ContainsFunc(command[1:], isValue)
}

// wrappedCommand returns the parameters for which the first word of a command stands, as in exec "$@".
func wrappedCommand(word string, parameters []string) []string {
	switch {
	case word == "$0" && len(parameters) > 0:
		return parameters[:1]
	case word == "$@" && len(parameters) > 0:
		return parameters[1:]
	}
	return nil
}

// limitedCommand returns the command after timeout, nice or ionice. It returns nil at a word that it does not know,
// because the next word could be an argument.
func limitedCommand(command []string) []string {
	name, words := filepath.Base(command[0]), command[1:]
	var switches, valued string
	switch name {
	case "timeout":
		switches, valued = "-v --verbose --foreground --preserve-status", "-k --kill-after -s --signal"
	case "nice":
		valued = "-n --adjustment"
	case "ionice":
		switches, valued = "-t --ignore", "-c --class -n --classdata"
	default:
		return nil
	}
	isNumber := func(word string) bool { return word != "" && strings.Trim(word, "-.0123456789") == "" }
	for len(words) > 1 && len(words[0]) > 1 && words[0][0] == '-' {
		word := words[0]
		long, _, _ := strings.Cut(word, "=")
		switch {
		case lists(valued, word):
			words = words[2:]
		case word == "--", isNumber(word), lists(switches, word), lists(valued, long), lists(valued, word[:2]):
			words = words[1:]
		default:
			return nil
		}
	}
	if name == "timeout" {
		if len(words) == 0 || !isNumber(strings.TrimRight(words[0], "smhd")) {
			return nil
		}
		words = words[1:]
	}
	if len(words) == 0 || strings.HasPrefix(words[0], "-") {
		return nil
	}
	return words
}

// firstProgram returns the first word of a command that is a program, as seen from the directory of lockersh.
func firstProgram(words []string, literal bool) string {
	dir := "."
	resolve := func(path string) string {
		if dir == "." || filepath.IsAbs(path) {
			return path
		}
		return dir + "/" + path
	}
	for _, command := range commandsOf(words, literal) {
		command = withoutPrefixes(command)
		for len(command) > 0 && limitedCommand(command) != nil {
			command = withoutPrefixes(limitedCommand(command))
		}
		switch {
		case len(command) == 2 && command[0] == "cd":
			dir = resolve(command[1])
		case len(command) == 0 || slices.Contains(preparations, command[0]):
		case strings.Contains(command[0], "/"):
			return resolve(command[0])
		default:
			return command[0]
		}
	}
	return ""
}

// withoutPrefixes drops assignments, and words such as exec. A prefix with options stays, because the
// next word could be the value of an option.
func withoutPrefixes(words []string) []string {
	for len(words) > 0 {
		isPrefix := len(words) > 1 && slices.Contains(prefixes, filepath.Base(words[0])) && !strings.HasPrefix(words[1], "-")
		if !isPrefix && !isAssignment(words[0]) {
			break
		}
		words = words[1:]
	}
	return words
}

func isAssignment(word string) bool {
	variable, _, assigns := strings.Cut(word, "=")
	return assigns && !strings.ContainsAny(variable, "/:")
}

// simpleCommands splits the beginning of a shell's command line into commands and words. It stops at
// syntax that it does not know, so that no part of a value can pass for a program.
func simpleCommands(line string) [][]string {
	var commands [][]string
	var words []string
	for {
		line = strings.TrimLeft(line, " \t")
		switch {
		case line == "":
			return append(commands, words)
		case strings.HasPrefix(line, "\\\n"):
			line = line[2:]
		case line[0] == '#':
			line = line[strings.IndexByte(line+"\n", '\n'):]
		case strings.Contains(operators, line[:1]) && !strings.HasPrefix(line, "&>"), line[0] == ')', line[0] == '(' && len(words) == 0:
			commands, words, line = append(commands, words), nil, line[1:]
		default:
			size := wordSize(line)
			if size == 0 {
				return append(commands, words)
			}
			words, line = append(words, withoutQuotes(line[:size])), line[size:]
		}
	}
}

// wordSize returns the length of the first word, or 0 if its end is in doubt.
func wordSize(line string) int {
	var closers []byte // of the open quotes and substitutions
	for i := 0; i < len(line); i++ {
		c, closer := line[i], byte(0)
		if len(closers) > 0 {
			closer = closers[len(closers)-1]
		}
		at := func(text string) bool { return strings.HasPrefix(line[i:], text) }
		switch {
		case closer != 0 && c == closer:
			closers = closers[:len(closers)-1]
		case closer == '\'':
		case c == '\\':
			i++
		case at("$("):
			closers, i = append(closers, ')'), i+1
		case at("${"):
			closers = append(closers, '}')
		case c == '`':
			closers = append(closers, c)
		case closer == '"':
		case at("$'"), at("$["), at("<<"), closer == 0 && c == '(', closer == ')' && (c == '#' || at("case ")):
			return 0
		case c == '\'', c == '"':
			closers = append(closers, c)
		case c == '(':
			closers = append(closers, ')')
		case at(">&"), at("<&"), at(">|"), at("&>"):
			i++
		case closer == 0 && strings.IndexByte(operators+" \t)", c) >= 0:
			return i
		}
	}
	if len(closers) > 0 {
		return 0
	}
	return len(line)
}

// withoutQuotes returns a word without its quotes, and with "$" in place of its substitutions, which
// may contain secrets.
func withoutQuotes(word string) string {
	from, to := strings.IndexAny(word, "({`"), strings.LastIndexAny(word, ")}`")
	if from >= 0 && from < to {
		word = strings.TrimSuffix(word[:from], "$") + "$" + word[to+1:]
	}
	return strings.NewReplacer(`"`, "", "'", "", `\`, "").Replace(word)
}
