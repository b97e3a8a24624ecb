// Package badstart explains why a program that exists is "not found". The kernel gives the same error for a
// missing program, a missing interpreter and a missing loader: see ENOENT in execve(2).
package badstart

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"strings"
)

// headSize is how much of a script Linux reads to find the interpreter.
const headSize = 256

// OfScript returns the fault in the first line of a command, or "" if it finds none.
func OfScript(name string) string { return scriptFault(readHead(name)) }

// OfMissing returns why the execution of a command has failed with ENOENT, or "" if the command is missing.
func OfMissing(name string) string {
	head := readHead(name)
	if strings.HasPrefix(head, "\x7fELF") {
		return "the file exists, but its loader does not; was it built for another system?"
	}
	return scriptFault(head)
}

// readHead returns the start of a command's file, or "".
func readHead(name string) string {
	path, _ := exec.LookPath(name) // a path comes with ErrDot too
	info, err := os.Stat(path)
	if err != nil || !info.Mode().IsRegular() {
		return ""
	}
	f, err := os.Open(path)
	if err != nil {
		return ""
	}
	defer f.Close()
	head, _ := io.ReadAll(io.LimitReader(f, headSize))
	return string(head)
}

func scriptFault(head string) string {
	line, _, _ := strings.Cut(head, "\n")
	line, isScript := strings.CutPrefix(line, "#!")
	words := strings.FieldsFunc(line, func(r rune) bool { return r == ' ' || r == '\t' })
	if !isScript || len(words) == 0 {
		return ""
	}
	if strings.HasSuffix(line, "\r") {
		return "the script has Windows line ends (CRLF); convert it with dos2unix"
	}
	_, err := os.Stat(words[0])
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Sprintf("its interpreter %q does not exist; install that, or correct the script's first line", words[0])
	}
	return ""
}
