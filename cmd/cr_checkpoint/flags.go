package main

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strconv"
	"syscall"

	"github.com/spf13/pflag"
	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/freezer/checkpoint"
	"github.com/lockerd/lockerd/internal/settings/getopt"
	"github.com/lockerd/lockerd/internal/settings/suggest"
	"github.com/lockerd/lockerd/internal/settings/timespan"
)

const usage = `cr_checkpoint - save running processes in a checkpoint file

Usage: cr_checkpoint [OPTION]... ID
       cr_checkpoint --self [--exit] FILE

Saves a process and its descendants in a file. cr_restart starts them again from it.
The processes are frozen only while their memory is copied. Then they run on, and the
file is written. With an option that sends a signal other than SIGCONT, they stay frozen
until the file is on disk. If the checkpoint fails, or is killed, they run on, and there
is no new file.

Examples:
  cr_checkpoint 4711                               save 4711 in context.4711
  cr_checkpoint --kill -f job.ckpt --zstd 4711     save 4711, and then kill it
  cr_checkpoint --session --backup 4700
  cr_checkpoint --tcp=close 4711
  set -o pipefail; cr_checkpoint --fd 1 4711 | ssh store 'cat >job.new' &&
      ssh store mv job.new job.ckpt                in bash; a failure keeps the old file
  cr_checkpoint --self job.ckpt                    from within a job of lockersh --checkpointable

Options:
`

const usageEnd = `
If options exclude each other, the last one counts. But --file and --fd together are
an error. A process can only be saved with all its descendants. So a group or session
is refused unless it consists of one process and all its descendants.

--self saves the job that runs this cr_checkpoint. It needs no special rights,
because another program makes the checkpoint: the one that serves the socket
$LOCKERD_CHECKPOINT_SOCKET, for example lockersh --checkpointable.
cr_checkpoint itself is saved with the job. In each restarted copy of the job,
it exits with status 10. With --self, only --exit and --quiet can be used.

Environment:
  LOCKERD_CRIU  path of the program criu (default: from scripts/install-criu, or in PATH)
  TMPDIR        with --fd: a directory with space for the processes' memory; without --fd,
                the memory is copied to the directory of FILE

Exit status: 0 after a checkpoint; 10 with --self in a restarted job; otherwise the number
of the error (errno(3)). With --self, errno 10 is reported as 5, because 10 means
restarted. The usual errors are:
   1 EPERM    no right to checkpoint these processes; see lockctl doctor checkpoint
   3 ESRCH    there is no such process
  16 EBUSY    another program traces the process
  17 EEXIST   FILE exists, with --noclobber
  21 EISDIR   FILE is a directory
  22 EINVAL   wrong usage, or FILE is a pipe, a device or a link into /proc
  28 ENOSPC   the disk is full
  32 EPIPE    the pipe of --fd has no reader any more
  95 ENOTSUP  the process uses something that cannot be checkpointed
 107 ENOTCONN the process has an open connection
 110 ETIMEDOUT the processes did not stop in time, or --time was too short
`

// Which of CRIU's messages are printed.
const (
	kmsgNone = iota
	kmsgError
	kmsgWarning
)

type options struct {
	order          checkpoint.Order
	scope          func(int) checkpoint.Target
	file, dir      string
	fd             int
	backup         string
	tcp            string
	kmsg           int
	quiet, verbose bool
	self, exit     bool
	help, version  bool

	// One field for each of the option groups --save-*, --ptraced-* and --ptracer-*. In a group, the
	// last option on the command line counts. The field is an error if only BLCR (Berkeley Lab
	// Checkpoint/Restart) supports that option, and nil otherwise.
	saveErr, ptracedErr, ptracerErr error
}

// numbered is the value that --backup gets if it has no NAME. The old file then becomes
// FILE.~1~, FILE.~2~ and so on.
const numbered = "*.~N~"

func flags(o *options) *pflag.FlagSet {
	fs := pflag.NewFlagSet("cr_checkpoint", pflag.ContinueOnError)
	fs.SortFlags = false
	act := getopt.Actions{FlagSet: fs}
	fs.BoolVarP(&o.help, "help", "?", false, "print this text")
	fs.BoolVar(&o.version, "version", false, "print the version")
	fs.BoolVarP(&o.quiet, "quiet", "q", false, "print no errors or warnings")
	fs.BoolVarP(&o.verbose, "verbose", "v", false, "print what was saved, and how long it was frozen")

	fs.BoolVar(&o.self, "self", false, "save the job that runs this command")
	fs.BoolVar(&o.exit, "exit", false, "with --self: kill the job when the file is on disk")

	scope := func(to func(int) checkpoint.Target) func() { return func() { o.scope = to } }
	act.Alone("tree", "T", "ID is a process, saved with all its descendants (default)", scope(checkpoint.Tree))
	act.Alone("pid", "p", "ID is a process that has no children", scope(checkpoint.Single))
	act.Alone("process", "", "the same as --pid", scope(checkpoint.Single))
	act.Alone("pgid", "g", "ID is a process group", scope(checkpoint.Group))
	act.Alone("group", "", "the same as --pgid", scope(checkpoint.Group))
	act.Alone("sid", "s", "ID is a session", scope(checkpoint.Session))
	act.Alone("session", "", "the same as --sid", scope(checkpoint.Session))

	act.Alone("cwd", "c", "save in context.ID in the working directory (default)", func() { o.file, o.fd = "", -1 })
	act.With("file", "f", "FILE", "save in FILE", fileName(&o.file))
	act.With("fd", "F", "N", "write to the open file descriptor N; it may be a pipe", getopt.Descriptor(&o.fd))
	fs.StringVarP(&o.dir, "dir", "d", "", "save one file per process in `DIR` (not implemented; BLCR has not implemented it either)")

	policy := func(exclusive bool) func() { return func() { o.order.Exclusive, o.backup = exclusive, "" } }
	act.Alone("atomic", "", "replace FILE in one step (default)", policy(false))
	act.With("backup", "", "NAME", "replace FILE in one step, and keep the old file as NAME (default: FILE.~1~, FILE.~2~ and so on)", func(text string) error {
		o.order.Exclusive = false
		return fileName(&o.backup)(text)
	}).NoOptDefVal = numbered
	act.Alone("clobber", "", "the same as --atomic", policy(false))
	act.Alone("noclobber", "", "fail if FILE exists", policy(true))

	signal := func(s syscall.Signal) func() { return func() { o.order.Signal = s } }
	act.Alone("run", "", "let the processes run on (default)", signal(0))
	act.With("signal", "S", "NUM", "send all processes the signal NUM when the file is on disk", getopt.Signal(&o.order.Signal))
	act.Alone("stop", "", "leave all processes stopped (SIGSTOP)", signal(syscall.SIGSTOP))
	act.Alone("term", "", "send all processes SIGTERM when the file is on disk; a process that catches SIGTERM gets SIGKILL instead, because it might remove files that a restart needs", signal(syscall.SIGTERM))
	act.Alone("abort", "", "send all processes SIGABRT when the file is on disk", signal(syscall.SIGABRT))
	act.Alone("kill", "", "send all processes SIGKILL when the file is on disk", signal(syscall.SIGKILL))
	act.Alone("cont", "", "send all processes SIGCONT, so that stopped ones run on", signal(syscall.SIGCONT))

	act.Alone("sync", "", "wait until the file is on disk (default)", func() { o.order.NoSync = false })
	act.Alone("nosync", "", "do not wait until the file is on disk: it may be lost if the host crashes", func() { o.order.NoSync = true })
	act.With("time", "t", "SEC", "give up after SEC seconds, or after a time such as 5m", func(text string) error {
		d, err := timespan.Parse(text)
		if err != nil || d <= 0 {
			return errors.New("it must be a number of seconds, more than 0, or a time such as 5m")
		}
		o.order.Timeout = d
		return nil
	})
	fs.StringVar(&o.tcp, "tcp", "refuse", "what to do with open TCP connections; `WHAT` is refuse (fail), restore (after a restart, if the peer still has them), or close (at the restart)")
	fs.BoolVar(&o.order.Reconnect, "reconnect", false, "save the job even if its input or output is a pipe to another process; cr_restart then replaces the pipe by its own input or output")
	fs.BoolVar(&o.order.Compress, "zstd", false, "compress the file")
	fs.BoolVar(&o.order.Incremental, "incremental", false, "save only the memory that has changed since the last checkpoint (not implemented)")

	refuse := func(groupErr *error, why string) func() {
		return func() { *groupErr = usageError("%s", why) }
	}
	act.Alone("save-none", "", "save files by their names (default)", func() { o.saveErr = nil })
	for _, part := range []string{"exe", "private", "shared", "all"} {
		act.Alone("save-"+part, "", "refused: files are not saved", refuse(&o.saveErr, "--save-"+part+" is not possible: CRIU saves the names of files, not their contents"))
	}
	act.Alone("ptraced-error", "", "fail if a process is traced (default)", func() { o.ptracedErr = nil })
	for _, name := range []string{"ptraced-allow", "ptraced-skip"} {
		act.Alone(name, "", "refused", refuse(&o.ptracedErr, "--"+name+" is not possible: a process can have only one tracer, and CRIU must be that tracer"))
	}
	act.Alone("ptracer-error", "", "fail if a process traces another (default)", func() { o.ptracerErr = nil })
	act.Alone("ptracer-skip", "", "refused", refuse(&o.ptracerErr, "--ptracer-skip is not possible: CRIU cannot leave out single processes"))

	kmsg := func(v int) func() { return func() { o.kmsg = v } }
	act.Alone("kmsg-none", "", "print no messages of CRIU, which replaces BLCR's kernel module (default)", kmsg(kmsgNone))
	act.Alone("kmsg-error", "", "print CRIU's messages if the checkpoint fails", kmsg(kmsgError))
	act.Alone("kmsg-warning", "", "print CRIU's messages if the checkpoint fails, and its warnings if the checkpoint succeeds", kmsg(kmsgWarning))
	return fs
}

// fileName returns a function that stores the name of a file in *to. The function refuses an
// empty name, which usually comes from an unset variable.
func fileName(to *string) func(text string) error {
	return func(text string) error {
		if text == "" {
			return errors.New("it must be the name of a file")
		}
		*to = text
		return nil
	}
}

// parse reads a command line. If parse returns an error, the options that it read before the
// mistake are set. So a --quiet before the mistake still counts.
func parse(args []string) (*options, error) {
	o := &options{fd: -1, scope: checkpoint.Tree}
	fs := flags(o)
	if err := fs.Parse(args); err != nil {
		return o, usageError("%s", suggest.Or(getopt.Suggest(fs, err), "; see --help"))
	}
	words := fs.Args()
	refused := cmp.Or(o.saveErr, o.ptracedErr, o.ptracerErr)
	switch {
	case o.help || o.version:
		return o, nil
	case o.self:
		return o, o.parseSelf(fs)
	case o.exit:
		return o, usageError("--exit needs --self; without it, use --kill")
	case refused != nil:
		return o, refused
	case fs.Changed("dir"):
		return o, usageError("--dir is not implemented: a checkpoint is one file")
	case o.file != "" && o.fd >= 0:
		return o, usageError("--file and --fd exclude each other")
	case len(words) != 1:
		return o, usageError("give the number of exactly one process, group or session; see --help")
	}
	id, err := strconv.Atoi(words[0])
	if err != nil || id <= 0 {
		return o, usageError("%q is not a process number", words[0])
	}
	o.order.Target = o.scope(id)
	switch o.tcp {
	case "refuse":
	case "restore", "close":
		o.order.TCP = checkpoint.TCP(o.tcp)
	default:
		return o, usageError("--tcp=%s: the value must be refuse, restore or close", o.tcp)
	}
	if o.fd < 0 {
		o.order.File = o.file
		if o.file == "" {
			o.order.File = "context." + words[0]
		}
		return o, nil
	}
	if _, err := unix.FcntlInt(uintptr(o.fd), unix.F_GETFD, 0); err != nil {
		return o, usageError("file descriptor %d: %w", o.fd, err)
	}
	unix.CloseOnExec(o.fd)
	o.order.Writer = os.NewFile(uintptr(o.fd), "fd "+strconv.Itoa(o.fd))
	return o, nil
}

// parseSelf reads the rest of a command line with --self.
func (o *options) parseSelf(fs *pflag.FlagSet) error {
	var other error
	fs.Visit(func(f *pflag.Flag) {
		if f.Name != "self" && f.Name != "exit" && f.Name != "quiet" {
			other = usageError("--%s cannot be used with --self", f.Name)
		}
	})
	if other != nil {
		return other
	}
	if fs.NArg() != 1 || fs.Arg(0) == "" {
		return usageError("--self: give the name of exactly one file; see --help")
	}
	o.file = fs.Arg(0)
	return nil
}

// backupName returns the name under which the old file is kept.
func backupName(file, name string) (string, error) {
	if name != numbered {
		return name, nil
	}
	for n := 1; n < 1e6; n++ {
		name := fmt.Sprintf("%s.~%d~", file, n)
		if _, err := os.Lstat(name); errors.Is(err, fs.ErrNotExist) {
			return name, nil
		}
	}
	return "", usageError("%s already has 999999 numbered backups: remove some", file)
}

func usageError(format string, args ...any) error {
	errno := syscall.EINVAL
	err := fmt.Errorf(format, args...)
	errors.As(err, &errno)
	return checkpoint.NewError(checkpoint.Args, errno, err)
}
