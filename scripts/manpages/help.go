package main

import (
	"cmp"
	"regexp"
	"slices"
	"strings"
)

// help is the parsed output of --help.
type help struct {
	name, summary string
	titles        []string            // section titles, in the order of the page
	lines         map[string][]string // the lines of each section, by title
}

// item is an option or a command, with its description.
type item struct {
	term, text string
	heading    string // of the group that begins with this item
}

const (
	synopsis    = "SYNOPSIS"
	description = "DESCRIPTION"
	options     = "OPTIONS"
	global      = "GLOBAL OPTIONS"
	commands    = "COMMANDS"
	exitStatus  = "EXIT STATUS"
)

// headings maps the headings of a help text to the sections of the page. Text under another
// heading belongs to the description.
var headings = map[string]string{
	"Usage": synopsis, "Options": options, "Flags": options, "Global Flags": global,
	"Available Commands": commands, "Examples": "EXAMPLES", "Environment": "ENVIRONMENT",
	"Exit status": exitStatus,
}

var (
	// termLine matches the first line of an item, as pflag and cobra print it.
	termLine = regexp.MustCompile(`^(?:  (-\S.*?|\w\S*)|      (--.*?))(?:  +(.*))?$`)
	// commandLine matches a line in a list of commands. Unlike termLine, it accepts a single blank
	// before the description, because cobra prints only one blank after the longest name. The empty
	// group gives it the same three groups as termLine.
	commandLine = regexp.MustCompile(`^  (\w\S*)() +(.*)$`)
	// groupLine matches the heading of a group, such as "Common options:" or "Commands for hosts:".
	groupLine  = regexp.MustCompile(`^(?:[A-Z]\w+ (options|commands)|(Options|Commands) (?:for|of) [\w ]+):$`)
	longOption = regexp.MustCompile(`--([\w-]+)( \S)?`)
	cobraHint  = regexp.MustCompile(`^Use ".* --help" for more information`)
)

// parse divides a help text into sections. If the first line is "NAME - SUMMARY", that line gives
// the page's summary. Otherwise parse uses the parameter summary or, if that is empty, the first
// sentence of the text.
func parse(name, summary, text string) *help {
	h := &help{name: name, titles: []string{synopsis, description}, lines: map[string][]string{}}
	first, rest, _ := strings.Cut(text, "\n")
	if s, ok := strings.CutPrefix(first, name+" - "); ok {
		summary, text = s, rest
	}
	sentence, _, _ := strings.Cut(strings.Join(strings.Fields(text), " "), ". ")
	h.summary = cmp.Or(summary, strings.TrimPrefix(sentence, name+" "))

	title, afterGap := description, true
	for line := range strings.SplitSeq(text, "\n") {
		if cobraHint.MatchString(line) {
			continue
		}
		word, tail, colon := strings.Cut(line, ":")
		group := groupLine.FindStringSubmatch(line)
		switch next, ok := headings[word]; {
		case group != nil:
			title = strings.ToUpper(group[1] + group[2])
		case ok && colon:
			title, line = next, strings.TrimSpace(tail)
			if title == synopsis {
				line = "  " + line
			}
		case afterGap && strings.HasPrefix(line, "Exit status"):
			title = exitStatus
		case afterGap && line != "" && line[0] != ' ':
			title = description
		}
		if !slices.Contains(h.titles, title) {
			h.titles = append(h.titles, title)
		}
		h.lines[title] = append(h.lines[title], line)
		afterGap = line == ""
	}
	return h
}

// items returns the options or commands of a section.
func (h *help) items(title string) (all []item) {
	first := termLine
	if title == commands {
		first = commandLine
	}
	heading := ""
	for _, line := range h.lines[title] {
		if groupLine.MatchString(line) {
			heading = strings.TrimSuffix(line, ":")
			continue
		}
		m := first.FindStringSubmatch(line)
		switch line = strings.TrimSpace(line); {
		case m != nil:
			all = append(all, item{m[1] + m[2], m[3], heading})
			heading = ""
		case line == "":
		case len(all) == 0:
			all = append(all, item{text: line})
		default:
			all[len(all)-1].text += " " + line
		}
	}
	return all
}

// commands returns the commands that get a page.
func (h *help) commands() []item {
	return slices.DeleteFunc(h.items(commands), func(c item) bool { return c.term == "help" })
}

// option is a long option, for completions.
type option struct {
	name, text string
	hasValue   bool
}

func (h *help) options() (all []option) {
	for _, i := range h.items(options) {
		if m := longOption.FindStringSubmatch(i.term); m != nil {
			// pflag shows an optional value as NAME[=DEFAULT]. Such a value is never a separate word.
			all = append(all, option{m[1], i.text, m[2] != "" && !strings.Contains(i.term, "[=")})
		}
	}
	return all
}
