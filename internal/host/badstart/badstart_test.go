package badstart

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestCauseIsNamed(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("PATH", dir)
	for text, want := range map[string]string{
		"#!/bin/sh\r\n":          "CRLF",
		"#!/usr/bin/env sh\r\n":  "CRLF",
		"#! /no/python -u\npass": `"/no/python"`,
		"\x7fELF":                "loader",
		"#!/bin/sh\necho \r\n":   "",
		"#!":                     "",
	} {
		err := os.WriteFile(filepath.Join(dir, "job"), []byte(text), 0o700)
		if got := OfMissing("job"); err != nil || !strings.Contains(got, want) || want == "" && got != "" {
			t.Errorf("%q: got %q, %v; want %q", text, got, err, want)
		}
	}
}

func FuzzFaultIsOneLine(f *testing.F) {
	f.Add("#!/no\x1b\r -x\n")
	f.Fuzz(func(t *testing.T, head string) {
		if got := scriptFault(head); strings.ContainsAny(got, "\r\n\x1b") {
			t.Errorf("got %q", got)
		}
	})
}
