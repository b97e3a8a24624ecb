package main

import (
	"fmt"
	"strings"
)

// shells lists the shells that get completions. The field file is the path of the completion script,
// relative to the argument SHARE; %s stands for the program's name. The field script generates that
// file for a program without subcommands. A program with subcommands prints its own completion script.
var shells = []struct {
	name, file string
	script     func(*help) string
}{
	{"bash", "bash-completion/completions/%s", bash},
	{"zsh", "zsh/site-functions/_%s", zsh},
	{"fish", "fish/vendor_completions.d/%s.fish", fish},
}

func bash(h *help) string {
	var words []string
	for _, o := range h.options() {
		words = append(words, "--"+o.name)
	}
	return fmt.Sprintf(`_%[1]s_options() {
	local word=${COMP_WORDS[COMP_CWORD]}
	COMPREPLY=()
	if [[ $word == -* ]]; then
		COMPREPLY=($(compgen -W '%[2]s' -- "$word"))
	fi
}
complete -o default -F _%[1]s_options %[1]s
`, h.name, strings.Join(words, " "))
}

func zsh(h *help) string {
	quote := strings.NewReplacer(`\`, `\\`, "[", `\[`, "]", `\]`, "'", `'\''`)
	var b strings.Builder
	fmt.Fprintf(&b, "#compdef %s\n_arguments -S \\\n", h.name)
	for _, o := range h.options() {
		value := ""
		if o.hasValue {
			value = ":value:_files"
		}
		fmt.Fprintf(&b, "\t'*--%s[%s]%s' \\\n", o.name, quote.Replace(o.brief()), value)
	}
	return b.String() + "\t'*:argument:_files'\n"
}

func fish(h *help) string {
	quote := strings.NewReplacer(`\`, `\\`, "'", `\'`)
	var b strings.Builder
	for _, o := range h.options() {
		value := ""
		if o.hasValue {
			value = " -r"
		}
		fmt.Fprintf(&b, "complete -c %s -l %s%s -d '%s'\n", h.name, o.name, value, quote.Replace(o.brief()))
	}
	return b.String()
}

// brief returns the first sentence of the option's description.
func (o option) brief() string {
	text, _, _ := strings.Cut(o.text, ". ")
	return text
}
