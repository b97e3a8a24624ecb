package main

import (
	"fmt"
	"go/scanner"
	"go/token"
	"os"
	"os/exec"
	"slices"
	"strings"
)

// A change is a file that differs from the base. A renamed file is two changes.
type change struct {
	path         string
	deleted      bool
	onlyComments bool // it is a Go file, and compiles to the same program
}

// defaultBase returns the commit at which the branch has left the main line, and the name of that line.
func defaultBase() (base, mainLine string) {
	// A branch that has been pushed is often its own upstream, so the main line comes first.
	for _, line := range []string{"origin/HEAD", "@{upstream}", "main"} {
		commit, err := output("git", "merge-base", "HEAD", line)
		if err == nil {
			name, _ := output("git", "rev-parse", "--abbrev-ref", line) // git has just found it
			return commit[:12], strings.TrimSpace(name)
		}
	}
	return "HEAD", "HEAD"
}

// changesSince compares the working tree, with its untracked files, with a commit.
func changesSince(base string) ([]change, error) {
	tracked, err := gitPaths("diff", "-z", "--name-only", "--no-renames", "--end-of-options", base, "--")
	if err != nil {
		return nil, fmt.Errorf("cannot compare with %s: %w; give a commit as BASE, or run make test-all", base, err)
	}
	untracked, err := gitPaths("ls-files", "-z", "--others", "--exclude-standard")
	if err != nil {
		return nil, err
	}
	var changes []change
	for _, file := range append(tracked, untracked...) {
		now, err := os.ReadFile(file)
		c := change{path: file, deleted: os.IsNotExist(err)}
		// In a test file, a comment can be the expected output of an example.
		if err == nil && isGo(file) && !isTest(file) {
			before, err := output("git", "show", base+":"+file)
			c.onlyComments = err == nil && slices.Equal(tokens([]byte(before)), tokens(now))
		}
		changes = append(changes, c)
	}
	return changes, nil
}

// tokens returns the words of a Go file that the compiler heeds.
func tokens(text []byte) (words []string) {
	var s scanner.Scanner
	s.Init(token.NewFileSet().AddFile("", -1, len(text)), text, nil, scanner.ScanComments)
	for {
		_, kind, word := s.Scan()
		if kind == token.EOF {
			return words
		}
		if kind != token.COMMENT || strings.HasPrefix(word, "//go:") {
			words = append(words, kind.String()+word)
		}
	}
}

func gitPaths(args ...string) ([]string, error) {
	out, err := output("git", args...)
	return strings.FieldsFunc(out, func(r rune) bool { return r == 0 }), err
}

// output runs a program. Its error has the first line of the program's complaint.
func output(program string, args ...string) (string, error) {
	var complaint strings.Builder
	cmd := exec.Command(program, args...)
	cmd.Stderr = &complaint
	out, err := cmd.Output()
	if err != nil {
		line, _, _ := strings.Cut(complaint.String(), "\n")
		return "", fmt.Errorf("%s: %w: %s", program, err, line)
	}
	return string(out), nil
}
