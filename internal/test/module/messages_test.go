package module_test

import (
	"go/scanner"
	"go/token"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

// An operator searches the manual for a pasted message, so each quote must be a whole string of a program.
func TestTroubleshootingQuotesRealMessages(t *testing.T) {
	testenv.Sequential(t)
	_, table, _ := strings.Cut(readText(t, "docs/guides/troubleshooting.md"), "\n| message | what to do |\n|---|---|\n")
	table, _, _ = strings.Cut(table, "\n\n")
	rows := strings.Split(table, "\n")
	if len(rows) < 20 {
		t.Fatalf("found %d messages in the guide to troubleshooting, want at least 20", len(rows))
	}
	messages := messagesOfPrograms(t)
	quoted := regexp.MustCompile("^\\| `([^`]+)` \\| .+ \\|$")
	for _, row := range rows {
		m := quoted.FindStringSubmatch(row)
		if m == nil {
			t.Errorf("this row lacks a quote or its advice: %s", row)
		} else if !messages[m[1]] {
			t.Errorf("no program prints %q; correct the quote in docs/guides/troubleshooting.md", m[1])
		}
	}
}

// messagesOfPrograms returns the product's string literals as the manual quotes them: without the
// program's name in front, and with "..." for each run of formatting verbs.
func messagesOfPrograms(t *testing.T) map[string]bool {
	var (
		notProduct = regexp.MustCompile(`^(bench|jepsen|scripts)/|test/|_test\.go$`)
		frame      = regexp.MustCompile(`^(lockersh|lockctl|lockerd): |\n$`)
		verbs      = regexp.MustCompile(`%[\d.\[\]]*[a-z]( ?%[\d.\[\]]*[a-z])*`)
	)
	messages := map[string]bool{}
	for _, files := range packages(t) {
		for _, file := range files {
			if notProduct.MatchString(file) {
				continue
			}
			for _, text := range stringLiterals(t, file) {
				messages[verbs.ReplaceAllString(frame.ReplaceAllString(text, ""), "...")] = true
			}
		}
	}
	return messages
}

func stringLiterals(t *testing.T, file string) (texts []string) {
	source := []byte(readText(t, file))
	var s scanner.Scanner
	s.Init(token.NewFileSet().AddFile(file, -1, len(source)), source, nil, 0)
	for {
		_, kind, literal := s.Scan()
		switch kind {
		case token.EOF:
			return texts
		case token.STRING:
			text, err := strconv.Unquote(literal)
			if err != nil {
				t.Fatalf("%s: %s: %v", file, literal, err)
			}
			texts = append(texts, text)
		}
	}
}
