package main

import (
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"syscall"

	"github.com/spf13/pflag"
	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/freezer/checkpoint"
	"github.com/lockerd/lockerd/internal/settings/getopt"
	"github.com/lockerd/lockerd/internal/settings/suggest"
)

const usage = `cr_restart - start processes again from a checkpoint file

Usage: cr_restart [OPTION]... [FILE]

Restarts processes that cr_checkpoint has saved. All of them descend from one, the
eldest process. cr_restart waits until that process ends, and then ends in the same way:
with the same exit status, or by the same signal. As the first process of a container,
cr_restart cannot die by signal n, and exits with 128+n instead.

Examples:
  cr_restart context.4711
  cr_restart --relocate /home/ann=/scratch/ann context.4711
  cr_restart --no-restore-pid context.4711         a second copy, beside the first
  cr_restart --stop context.4711                   to look at it with a debugger
  cr_restart --run-on-fail-temp 'exit 75' --run-on-success 'touch started' context.4711
  ssh store cat context.4711 | cr_restart --fd 0

Options:
`

const usageEnd = `
If options exclude each other, the last one counts. But it is an error to give two of
FILE, --file and --fd.

In --relocate OLDPATH=NEWPATH, OLDPATH is the absolute path of a file or directory, without
., .. or //. If several relocations match a path, the first one counts. In OLDPATH and
NEWPATH, write \= for = and \\ for \.

The options --run-on-... set hooks. A hook is a command for /bin/sh. If a hook fails,
cr_restart ends with the hook's exit status. It then prints no error message, and does
not wait for the job.

Environment:
  LOCKERD_CRIU  path of the program criu (default: from scripts/install-criu, or in PATH)
  TMPDIR        where the file is unpacked with --fd, or if the directory of FILE is full
                or read-only

Exit status: the eldest process's status or, if the restart failed, the number of the
error (errno(3)):
   1 EPERM   no right to restart; or another user could have written the file (see --trust)
   2 ENOENT  the file, or a file that the job needs, is missing
  16 EBUSY   another process has a process number that the job needs
  22 EINVAL  wrong usage; the file is damaged, or is for another type of machine
  37 ENOLCK  the cluster keeps a lock for the job: use lockctl restart (or --without-lock)
  98 EADDRINUSE another process uses an address or port that the job needs
 116 ESTALE  a file that the job needs has changed since the checkpoint
`

// Which of CRIU's messages are printed.
const (
	kmsgNone = iota
	kmsgError
	kmsgWarning
)

type options struct {
	plan          checkpoint.Plan
	file, dir     string
	fd            int
	omit          checkpoint.Omit
	success       string
	failure       map[checkpoint.Class]string
	kmsg          int
	keepPIDs      bool
	quiet         bool
	help, version bool
}

// failures are the error classes for which a hook can be set.
var failures = []checkpoint.Class{checkpoint.Args, checkpoint.Temp, checkpoint.Env, checkpoint.Perm}

func flags(o *options) *pflag.FlagSet {
	fs := pflag.NewFlagSet("cr_restart", pflag.ContinueOnError)
	fs.SortFlags = false
	act := getopt.Actions{FlagSet: fs}
	fs.BoolVarP(&o.help, "help", "?", false, "print this text")
	fs.BoolVarP(&o.version, "version", "v", false, "print the version")
	fs.BoolVarP(&o.quiet, "quiet", "q", false, "print no errors or warnings")
	fs.StringVarP(&o.file, "file", "f", "", "the checkpoint is in `FILE`")
	act.With("fd", "F", "N", "read the checkpoint from the open file descriptor N; it may be a pipe", getopt.Descriptor(&o.fd))
	fs.StringVarP(&o.dir, "dir", "d", "", "read one file per process from `DIR` (not implemented; BLCR has not implemented it either)")

	signal := func(s syscall.Signal) func() { return func() { o.plan.Signal = s } }
	act.Alone("run", "", "let the processes run (default)", signal(0))
	act.With("signal", "S", "NUM", "send all processes the signal NUM", getopt.Signal(&o.plan.Signal))
	act.Alone("stop", "", "leave all processes stopped (SIGSTOP)", signal(syscall.SIGSTOP))
	act.Alone("term", "", "send all processes SIGTERM", signal(syscall.SIGTERM))
	act.Alone("abort", "", "send all processes SIGABRT", signal(syscall.SIGABRT))
	act.Alone("kill", "", "send all processes SIGKILL", signal(syscall.SIGKILL))
	act.Alone("cont", "", "send all processes SIGCONT, so that processes that were stopped at the checkpoint run on", signal(syscall.SIGCONT))

	omit := func(v checkpoint.Omit) func() { return func() { o.omit = v } }
	act.Alone("omit-maybe", "", "if a later checkpoint starts at this cr_restart process, save only the job below it (default)", omit(checkpoint.OmitMaybe))
	act.Alone("omit-always", "", "like --omit-maybe, but refuse a later checkpoint that starts at an ancestor of cr_restart, and so cannot leave it out", omit(checkpoint.OmitAlways))
	act.Alone("omit-never", "", "never leave cr_restart out of later checkpoints", omit(checkpoint.OmitNever))

	hook := func(classes ...checkpoint.Class) func(string) error {
		return func(text string) error {
			for _, c := range classes {
				o.failure[c] = text
			}
			return nil
		}
	}
	fs.StringVar(&o.success, "run-on-success", "", "run `CMD` as soon as the processes run")
	act.With("run-on-fail-args", "", "CMD", "run CMD if the arguments are invalid, or FILE is missing or unreadable", hook(checkpoint.Args))
	act.With("run-on-fail-temp", "", "CMD", "run CMD if the restart may succeed later, for example because a process number is in use", hook(checkpoint.Temp))
	act.With("run-on-fail-env", "", "CMD", "run CMD if files that the job needs, or CRIU, are missing or inaccessible", hook(checkpoint.Env))
	act.With("run-on-fail-perm", "", "CMD", "run CMD if the restart can never succeed, for example because the file is damaged", hook(checkpoint.Perm))
	act.With("run-on-failure", "", "CMD", "run CMD on any failure", hook(failures...))

	act.With("relocate", "", "OLDPATH=NEWPATH", fmt.Sprintf("use NEWPATH in place of OLDPATH, for that file or directory and for everything below it; at most %d relocations are possible", checkpoint.MaxRelocations),
		func(text string) error {
			r, err := checkpoint.ParseRelocation(text)
			o.plan.Relocations = append(o.plan.Relocations, r)
			return err
		})

	pair := func(name, yes, no string, to *bool) {
		act.Alone("restore-"+name, "", yes, func() { *to = true })
		act.Alone("no-restore-"+name, "", no, func() { *to = false })
	}
	pair("pid", "give processes and threads their old numbers (default)",
		"restart the processes in a new pid namespace: they have their old numbers inside the namespace, and new numbers outside it", &o.keepPIDs)
	pair("pgid", "restore the process groups", "let the processes join the process group of cr_restart (default)", &o.plan.KeepGroups)
	pair("sid", "restore the sessions", "let the processes join the session of cr_restart (default)", &o.plan.KeepSessions)

	fs.BoolVar(&o.plan.Suspended, "without-lock", false, "restart the job without its lock, although the cluster keeps the lock for it")
	fs.BoolVar(&o.plan.Trusted, "trust", false, "accept a file that other users could have written; they could then run any code with your rights")

	kmsg := func(v int) func() { return func() { o.kmsg = v } }
	act.Alone("kmsg-none", "", "print no messages of CRIU, which replaces BLCR's kernel module (default)", kmsg(kmsgNone))
	act.Alone("kmsg-error", "", "print CRIU's messages if the restart fails", kmsg(kmsgError))
	act.Alone("kmsg-warning", "", "print CRIU's messages if the restart fails, and its warnings if the restart succeeds", kmsg(kmsgWarning))
	return fs
}

// parse reads a command line. Even if it returns an error, --quiet and the hooks for invalid
// arguments are set, wherever they are on the command line.
func parse(args []string) (*options, error) {
	o := &options{fd: -1, omit: checkpoint.OmitMaybe, failure: map[checkpoint.Class]string{}, keepPIDs: true}
	fs := flags(o)
	err := fs.Parse(args)
	if err != nil {
		scanHooks(o, args)
		return o, usageError("%s", suggest.Or(getopt.Suggest(fs, err), "; see --help"))
	}
	if o.help || o.version {
		return o, nil
	}
	o.plan.NewPIDs = !o.keepPIDs
	o.plan.OurTime = o.omit == checkpoint.OmitNever
	words := fs.Args()
	given := len(words) // how many checkpoint files the command line names
	for _, name := range []string{"file", "fd"} {
		if fs.Changed(name) {
			given++
		}
	}
	switch {
	case fs.Changed("dir"):
		return o, usageError("--dir is not implemented: a checkpoint is one file")
	case given > 1:
		return o, usageError("give exactly one checkpoint file; see --help")
	case len(words) == 1:
		o.file = words[0]
	case given == 0:
		return o, usageError("no checkpoint file specified; see --help")
	}
	o.plan.Streams = [3]*os.File{os.Stdin, os.Stdout, os.Stderr}
	if fs.Changed("fd") {
		if o.fd < len(o.plan.Streams) { // this stream carries the checkpoint, so the job cannot use it
			o.plan.Streams[o.fd] = nil
		}
		if _, err := unix.FcntlInt(uintptr(o.fd), unix.F_GETFD, 0); err != nil {
			return o, usageError("file descriptor %d: %w", o.fd, err)
		}
		unix.CloseOnExec(o.fd)
		o.plan.Reader = os.NewFile(uintptr(o.fd), "fd "+strconv.Itoa(o.fd))
		return o, nil
	}
	if o.file == "" {
		return o, usageError("the name of the checkpoint file is empty")
	}
	o.plan.File = o.file
	return o, nil
}

// scanHooks reads --quiet and the hooks for invalid arguments from a command line that could not
// be parsed.
func scanHooks(o *options, args []string) {
	for i, arg := range args {
		if arg == "--" {
			return
		}
		if arg == "-q" || arg == "--quiet" {
			o.quiet = true
		}
		name, value, given := strings.Cut(arg, "=")
		if name != "--run-on-fail-args" && name != "--run-on-failure" {
			continue
		}
		if !given && i+1 < len(args) {
			value = args[i+1]
		}
		o.failure[checkpoint.Args] = value
	}
}

func usageError(format string, args ...any) error {
	errno := syscall.EINVAL
	err := fmt.Errorf(format, args...)
	errors.As(err, &errno)
	return checkpoint.NewError(checkpoint.Args, errno, err)
}
