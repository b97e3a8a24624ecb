package options

import (
	"strings"
)

// An interpreter is a program that takes a script as the value of an option.
type interpreter struct {
	names   string // without a version
	letters string // the options that take a script; each may end a group, as in perl -ne
	long    string // the same, as long options
	valued  string // other options that take the next word as their value
	isShell bool   // the script is the first word after all options
}

var interpreters = []interpreter{
	{names: "sh ash dash bash rbash ksh mksh zsh yash", letters: "c", valued: "o O --rcfile --init-file", isShell: true},
	{names: "csh tcsh", letters: "c"},
	{names: "fish", letters: "c", long: "--command"},
	{names: "python pypy ipython", letters: "c", valued: "W X"},
	{names: "perl", letters: "eE", valued: "I"},
	{names: "ruby jruby", letters: "e", valued: "I r C"},
	{names: "node nodejs bun", letters: "ep", long: "--eval --print", valued: "r --require --import"},
	{names: "php", letters: "r", valued: "d c"},
	{names: "lua luajit", letters: "e", valued: "l"},
	{names: "R Rscript julia osascript groovy", letters: "e", long: "--eval"},
	{names: "expect guile pwsh", letters: "c", long: "-Command"},
}

// markScripts reads the options at the start of args.
func (p interpreter) markScripts(args []string, scripts []bool) {
	hasCommand := false
	for i := 0; i < len(args); i++ {
		arg := args[i]
		isOption := len(arg) > 1 && (arg[0] == '-' || arg[0] == '+' && p.isShell)
		if !isOption {
			scripts[i] = scripts[i] || hasCommand
			return
		}
		last := p.lastLetter(arg)
		takesScript := lists(p.long, arg) || last != "" && strings.Contains(p.letters, last)
		if p.isShell {
			hasCommand = hasCommand || last != "" && strings.Contains(arg, p.letters)
		}
		switch {
		case takesScript && !p.isShell && i+1 < len(args):
			i++
			scripts[i] = true
		case lists(p.valued, arg), lists(p.valued, last):
			i++
		}
	}
}

// lastLetter returns the last option of a group such as -euo. It returns "" for a long option, and for
// one that includes its value, such as -MFile::Basename or -Wignore.
func (p interpreter) lastLetter(option string) string {
	group := option[1:]
	includesValue := len(group) > 1 && !p.isShell && lists(p.valued+" M m", group[:1])
	if group[0] == '-' || includesValue {
		return ""
	}
	return group[len(group)-1:]
}
