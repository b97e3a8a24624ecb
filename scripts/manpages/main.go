// Command manpages writes man pages and shell completions for programs. It runs each program
// with --help, so a new option or command appears without further work.
//
// Usage: manpages SHARE PROGRAM...
//
// SHARE is a directory such as /usr/share. Each PROGRAM is the path of a program that runs on this
// machine.
//
// Invariant: a page contains the whole output of --help, except cobra's hint to run --help.
package main

import (
	"fmt"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
)

func main() {
	if len(os.Args) < 3 {
		fmt.Fprintln(os.Stderr, "usage: manpages SHARE PROGRAM...")
		os.Exit(64)
	}
	for _, path := range os.Args[2:] {
		if err := describe(os.Args[1], path); err != nil {
			fmt.Fprintln(os.Stderr, "manpages:", err)
			os.Exit(1)
		}
	}
}

// describe writes the pages and completions of one program.
func describe(share, path string) error {
	version, err := output(path, "--version")
	if err != nil {
		return err
	}
	version = strings.TrimSpace(strings.TrimPrefix(version, "Version:"))
	h, err := writePages(share, path, version, nil, "")
	if err != nil {
		return err
	}
	if len(h.options()) == 0 {
		return nil
	}
	for _, s := range shells {
		script := s.script(h)
		if len(h.commands()) > 0 {
			// Use cobra's script. It queries the program, so it can complete the options of subcommands.
			if script, err = output(path, "completion", s.name); err != nil {
				return err
			}
		}
		if err := write(filepath.Join(share, fmt.Sprintf(s.file, h.name)), script); err != nil {
			return err
		}
	}
	return nil
}

// writePages writes the page of a command, and the pages of all its subcommands. The parameter
// words selects the command, for example "snapshot", "save". It is empty for the program itself.
// summary is the command's line in the help of its parent.
func writePages(share, path, version string, words []string, summary string) (*help, error) {
	text, err := output(path, append(words, "--help")...)
	if err != nil {
		return nil, err
	}
	h := parse(strings.Join(append([]string{filepath.Base(path)}, words...), "-"), summary, impersonal(text))
	for _, c := range h.commands() {
		if _, err := writePages(share, path, version, append(words, c.term), c.text); err != nil {
			return nil, err
		}
	}
	return h, write(filepath.Join(share, "man", "man1", h.name+".1"), h.roff(version))
}

// impersonal replaces the current user name and host name with placeholders, where a help text
// shows them as defaults. Otherwise the pages would name the user and the host that built them.
func impersonal(text string) string {
	name := "unknown" // as in lockctl
	if u, err := user.Current(); err == nil {
		name = u.Username
	}
	host, _ := os.Hostname()
	return strings.NewReplacer(
		"(default "+strconv.Quote(name)+")", "(default: your user name)",
		"(default "+strconv.Quote(name+"@"+host)+")", "(default: USER@HOST)",
	).Replace(text)
}

// output runs a program without an environment, because variables change the defaults that
// --help shows.
func output(path string, args ...string) (string, error) {
	cmd := exec.Command(path, args...)
	cmd.Env, cmd.Stderr = []string{}, os.Stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("cannot run %s: %w", cmd, err)
	}
	return string(out), nil
}

func write(path, text string) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	return os.WriteFile(path, []byte(text), 0o644)
}
