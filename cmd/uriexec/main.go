// Command uriexec decodes a URI-encoded command and executes it in the same process.
package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"strings"
	"syscall"

	"github.com/lockerd/lockerd/internal/product"
	"github.com/lockerd/lockerd/internal/settings/suggest"
)

// Exit codes of uriexec itself. The first two are from sysexits(3). Shells use the others for a
// command that cannot be executed or found.
const (
	exitUsage         = 64
	exitNoDir         = 66
	exitCannotExecute = 126
	exitNotFound      = 127
)

const help = `uriexec - decode a URI-encoded command and execute it

Usage: uriexec [OPTION]... COMMAND...

uriexec joins the words of COMMAND with spaces, decodes the result once, and
replaces itself with /bin/sh -c to run it. To decode, it replaces each %HH by
the byte with that hexadecimal number, and each + by a space. If all characters
that are special to a shell are encoded, the command can pass through several
shells and remote shells unchanged.

Options:
      --cd DIR        change to this directory first; DIR is URI-encoded
      --shell SHELL   the shell and its arguments, URI-encoded; the command
                      becomes the last argument (default "/bin/sh -c")
      --show          print what would be executed, and show the levels of
                      nested uriexec; for people, not for scripts
      --version       print the version
      --help          print this text

The first word that is not an option begins the command. Options cannot be
shortened.

Exit status: that of the command, or
   64  wrong usage
   66  uriexec cannot change to the directory of --cd
  126  the shell cannot be executed
  127  the shell does not exist

Examples:
  uriexec echo %24HOME                 prints the same as echo $HOME
  ssh host uriexec --cd %2Ftmp ls+%22My+Files%22
  uriexec --shell /bin/echo+-n a%20b   prints a b
`

type options struct {
	help, version, show bool
	cd, shell           string
	hasCD               bool
	words               []string
}

func main() { os.Exit(run(os.Args[1:], os.Stdout, os.Stderr)) }

func run(args []string, stdout, stderr io.Writer) int {
	o, err := parse(args)
	switch {
	case err != nil:
		return complain(stderr, exitUsage, "%v", suggest.Or(err, ", see 'uriexec --help'"))
	case o.help:
		fmt.Fprint(stdout, help)
		return 0
	case o.version:
		fmt.Fprintf(stdout, "Version: %s\n", product.Version)
		return 0
	case len(o.words) == 0:
		return complain(stderr, exitUsage, "No command specified, see 'uriexec --help'")
	}
	text := strings.Join(o.words, " ")
	if o.show {
		if o.hasCD {
			fmt.Fprintf(stdout, "cd    %s\n", show(o.cd))
		}
		fmt.Fprintf(stdout, "shell %s\ncmd   %s\n", show(o.shell), show(text))
		return 0
	}
	return o.exec(decode(text), stderr)
}

// exec replaces this process with the command. It returns only if that fails.
func (o *options) exec(command string, stderr io.Writer) int {
	dir, shell := decode(o.cd), decode(o.shell)
	for _, s := range []string{dir, shell, command} {
		if strings.Contains(s, "\x00") {
			return complain(stderr, exitUsage, "%%00 in %q: an argument cannot contain a zero byte", s)
		}
	}
	if o.hasCD {
		if err := os.Chdir(dir); err != nil {
			return complain(stderr, exitNoDir, "Could not chdir to %q: %v", dir, reason(err))
		}
	}
	argv := append(strings.Fields(shell), command)
	if len(argv) == 1 {
		return complain(stderr, exitUsage, "--shell is empty, see 'uriexec --help'")
	}
	path, err := lookup(argv[0])
	if err == nil {
		if signal.Ignored(syscall.SIGINT) {
			// Shells start background commands with SIGINT and SIGQUIT ignored. The Go runtime
			// keeps an inherited SIG_IGN only for SIGHUP and SIGINT. So if SIGINT is ignored,
			// assume that SIGQUIT was ignored too, and ignore it again.
			signal.Ignore(syscall.SIGQUIT)
		}
		err = syscall.Exec(path, argv, os.Environ())
	}
	code := exitCannotExecute
	if errors.Is(err, exec.ErrNotFound) || errors.Is(err, os.ErrNotExist) {
		code = exitNotFound
	}
	return complain(stderr, code, "exec failed: '%s': %v", strings.Join(argv, " "), reason(err))
}

// lookup finds a program as execvp(3) does. Unlike exec.LookPath, it accepts a program in the
// current directory if PATH includes that directory.
func lookup(name string) (string, error) {
	path, err := exec.LookPath(name)
	if errors.Is(err, exec.ErrDot) {
		err = nil
	}
	return path, err
}

// reason returns the innermost error. The outer errors only repeat the path, which our message
// already contains.
func reason(err error) error {
	for e := err; e != nil; e = errors.Unwrap(e) {
		err = e
	}
	return err
}

func complain(w io.Writer, code int, format string, args ...any) int {
	fmt.Fprintf(w, "%%Error: uriexec: "+format+"\n", args...)
	return code
}

// parse reads the options. They cannot be shortened, so that a word of the command is never
// read as an option by mistake.
func parse(args []string) (*options, error) {
	o := &options{shell: "/bin/sh -c"}
	for len(args) > 0 {
		arg := args[0]
		if len(arg) < 2 || arg[0] != '-' {
			break
		}
		args = args[1:]
		if arg == "--" {
			break
		}
		name, value, given := strings.Cut(strings.TrimPrefix(arg[1:], "-"), "=")
		name = strings.ToLower(name)
		switch name {
		case "cd", "shell":
			if !given {
				if len(args) == 0 {
					return nil, fmt.Errorf("option --%s requires a value", name)
				}
				value, args = args[0], args[1:]
			}
			if name == "cd" {
				o.cd, o.hasCD = value, true
			} else {
				o.shell = value
			}
			continue
		case "show":
			o.show = true
		case "noshow", "no-show":
			o.show = false
		case "version":
			o.version = true
		case "help":
			o.help = true
		default:
			return nil, suggest.Add(fmt.Errorf("unknown option %s", arg), "--"+name, []string{"--cd", "--shell", "--show", "--no-show", "--version", "--help"})
		}
		if given {
			return nil, fmt.Errorf("option --%s takes no value", name)
		}
	}
	o.words = args
	return o, nil
}
