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

// forNames returns a part of a script if the program completes names, and otherwise "".
func (h *help) forNames(part string) string {
	if h.name != "lockersh" {
		return ""
	}
	return part
}

// These parts call "lockersh __complete WORD...". They evaluate neither the line nor the answer.
const (
	bashNames = `	# bash splits words at colons and equal signs. Join these pieces again.
	local line=${COMP_LINE-} words=() piece rest names
	line=" ${line:0:${COMP_POINT-0}}"
	for piece in "${COMP_WORDS[@]:0:COMP_CWORD+1}"; do
		rest=${line#"${line%%[![:space:]]*}"}
		[[ $rest == "$line" ]] || words+=('')
		words[${#words[@]}-1]+=${rest:0:${#piece}}
		line=${rest:${#piece}}
	done
	if names=$("${words[0]/#\~/~}" __complete "${words[@]:1}" 2>/dev/null); then
		compopt +o default 2>/dev/null
		rest=${words[${#words[@]}-1]%"$2"}
		while read -r piece; do
			[[ -z $piece ]] || COMPREPLY+=("${piece#"$rest"}")
		done <<<"$names"
		return 0
	fi
`
	zshNames = `local names
if names=$(lockersh __complete "${(@Q)words[2,CURRENT-1]}" "$PREFIX" 2>/dev/null); then
	compadd -- ${(f)names}
	return
fi
`
	fishNames = `function __lockersh_names
	set -l words (commandline -opc)
	set -l word (commandline -ct)
	lockersh __complete $words[2..-1] "$word" 2>/dev/null | string replace -r -- '^-[^=]*=' ''
end
complete -c lockersh -l lock -l name -l take -l slots -l dhost -x -a '(__lockersh_names)'
`
)

func bash(h *help) string {
	var words []string
	for _, o := range h.options() {
		words = append(words, "--"+o.name)
	}
	return fmt.Sprintf(`_%[1]s_options() {
	local word=${COMP_WORDS[COMP_CWORD]}
	COMPREPLY=()
%[3]s	if [[ $word == -* ]]; then
		COMPREPLY=($(compgen -W '%[2]s' -- "$word"))
	fi
}
complete -o default -F _%[1]s_options %[1]s
`, h.name, strings.Join(words, " "), h.forNames(bashNames))
}

func zsh(h *help) string {
	quote := strings.NewReplacer(`\`, `\\`, "[", `\[`, "]", `\]`, "'", `'\''`)
	var b strings.Builder
	fmt.Fprintf(&b, "#compdef %s\n%s_arguments -S \\\n", h.name, h.forNames(zshNames))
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
	return b.String() + h.forNames(fishNames)
}

// brief returns the first sentence of the option's description.
func (o option) brief() string {
	text, _, _ := strings.Cut(o.text, ". ")
	return text
}
