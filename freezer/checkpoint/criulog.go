package checkpoint

import (
	"bufio"
	"io"
	"os"
	"regexp"
	"slices"
	"strings"
	"syscall"
)

// maxLog is how many errors, and how many warnings, are kept from a log of CRIU.
const maxLog = 200

// logLine is a line of CRIU's log: time, process, level, place and text.
var logLine = regexp.MustCompile(`^(?:\([0-9.]+\))?\s*(?:pie: )?(?:[0-9]+: )?(Error|Warn)\s+\([^()]*:[0-9]+\): (.*)$`)

// jobLine matches a line with a pid, which only the job's processes write (log_init_by_pid in CRIU's log.c).
var jobLine = regexp.MustCompile(`^(?:\([0-9.]+\))?\s*(?:pie: )?[0-9]+: `)

// criuLog contains the errors and warnings from a log of CRIU.
type criuLog struct {
	errors, warnings []string
	jobFailed        bool // an error comes from a process of the job, and not from CRIU itself
}

// outputSuffix is appended to the log's name to name the file for CRIU's standard output and error.
// CRIU prints its messages there until it has opened its log.
const outputSuffix = ".stderr"

func outputFile(log string) (*os.File, error) {
	return os.OpenFile(log+outputSuffix, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
}

// readLog reads CRIU's output (see outputSuffix), and then its log. A missing file counts as empty.
func readLog(path string) (l criuLog) {
	for _, name := range []string{path + outputSuffix, path} {
		if f, err := os.Open(name); err == nil {
			l.scan(f)
			_ = f.Close()
		}
	}
	return l
}

func (l *criuLog) scan(log io.Reader) {
	for lines := bufio.NewScanner(log); lines.Scan(); {
		m := logLine.FindStringSubmatch(lines.Text())
		switch {
		case m == nil, strings.Contains(m[2], "RLIMIT_NOFILE"):
			// If CRIU is not allowed to raise RLIMIT_NOFILE, it logs a harmless message and goes on.
		case strings.Contains(m[2], "$XDG_RUNTIME_DIR not set"): // CRIU only has no cache
		case m[1] == "Error" && len(l.errors) < maxLog:
			l.errors = append(l.errors, m[2])
			l.jobFailed = l.jobFailed || jobLine.MatchString(m[0])
		case m[1] == "Warn" && len(l.warnings) < maxLog:
			l.warnings = append(l.warnings, m[2])
		}
	}
}

// logRule maps a line of CRIU's log to a class, an errno and an explanation.
type logRule struct {
	has         []string // the line contains all of these
	class       Class
	errno       syscall.Errno
	explanation string // our explanation; if "", the function explain makes one
}

// idInUse matches CRIU's errors for a pid or thread id that was taken after our own check.
var idInUse = regexp.MustCompile(`Can't fork for.*File exists|Pid.*already exist|Unable to create a thread: -17`)

const lesserProcessor = "this host's processor lacks features that the job may use: use a host with the same kind of processor as before"

// logRules classify a failure of CRIU. Each error line of the log is compared with the rules in
// this order. The first line that matches a rule decides, because later lines are mostly
// consequences. CRIU's exit status does not help: it is 1 for every error.
var logRules = []logRule{
	{[]string{noFlock}, Env, syscall.ENOENT, ""},
	{[]string{"Unable to create a thread: -11"}, Temp, syscall.EAGAIN, "the limit on the number of threads is reached"},
	{[]string{"Unable to create a thread: -12"}, Temp, syscall.ENOMEM, "there is not enough memory"},
	{[]string{"Address already in use"}, Temp, syscall.EADDRINUSE, "another process on this host uses one of its addresses or ports"},
	{[]string{"Cannot allocate memory"}, Temp, syscall.ENOMEM, ""},
	{[]string{"Resource temporarily unavailable"}, Temp, syscall.EAGAIN, ""},
	{[]string{"Device or resource busy"}, Temp, syscall.EBUSY, ""},
	{[]string{"Can't get rlimit", "Operation not permitted"}, Env, syscall.EPERM, "checkpoints of other users' processes need CAP_SYS_RESOURCE, which is missing here"},
	{[]string{"No space left on device"}, Env, syscall.ENOSPC, ""},
	{[]string{"Disk quota exceeded"}, Env, syscall.EDQUOT, ""},
	{[]string{"No such file or directory"}, Env, syscall.ENOENT, ""},
	{[]string{"Permission denied"}, Env, syscall.EACCES, ""},
	{[]string{"has bad size"}, Env, syscall.ESTALE, ""},
	{[]string{"has bad mode"}, Env, syscall.ESTALE, ""},
	{[]string{"has bad build-ID"}, Env, syscall.ESTALE, ""},
	{[]string{"CPU xsave", "size mismatch"}, Perm, syscall.EINVAL, "this host's processor has other registers than the one on which the job has started: use a host with the same kind of processor"},
	{[]string{"CPU xfeatures has unsupported bits"}, Perm, syscall.EINVAL, lesserProcessor},
	{[]string{"CPU instruction capabilities do not match"}, Perm, syscall.EINVAL, lesserProcessor},
	{[]string{"FPU feature required by image"}, Perm, syscall.EINVAL, lesserProcessor},
	{[]string{"Can't dump nested", "namespace"}, Env, syscall.EOPNOTSUPP, "one of its processes is in another namespace than the eldest process, and cannot be checkpointed (namespaces(7))"},
	{[]string{"Connected TCP socket"}, Env, syscall.ENOTCONN, "it has an open TCP connection: close it first, or use cr_checkpoint with --tcp=restore or --tcp=close"},
	{[]string{"inet: Unsupported proto 262"}, Env, syscall.EOPNOTSUPP, "it has a socket of Multipath TCP, which cannot be checkpointed: start a Go program with GODEBUG=multipathtcp=0"},
	{[]string{"In-flight connection"}, Temp, syscall.EAGAIN, ""},
	{[]string{"Can't dump half of stream unix connection"}, Env, syscall.ENOTCONN, "it is connected, over a UNIX socket, to a process that is not checkpointed"},
	{[]string{"External socket is used"}, Env, syscall.ENOTCONN, "it is connected, over a UNIX socket, to a process that is not checkpointed"},
	{[]string{"anon_inode:[io_uring]"}, Env, syscall.EOPNOTSUPP, "it uses io_uring, which cannot be checkpointed"},
	{[]string{"Can't create link remap for /dev/shm/sem."}, Temp, syscall.EAGAIN, "it created a semaphore just as the checkpoint began, or has thousands of them: try again, or use fewer"},
	{[]string{"Can't open mapped", "(deleted)"}, Env, syscall.EOPNOTSUPP, ""},
	{[]string{"Failed to resolve mapping"}, Env, syscall.EOPNOTSUPP, "it has mapped a file that CRIU cannot identify in the user namespace of a continued job, such as a program on an overlay: " +
		"checkpoints work again when the job has closed the file; --checkpoint-setuid of lockersh avoids the namespace"},
	{[]string{"Can't create link remap"}, Env, syscall.EOPNOTSUPP, ""},
	{[]string{"Peer unresolved"}, Perm, syscall.ECONNREFUSED, ""},
	{[]string{"is traced by"}, Temp, syscall.EBUSY, ""},
	{[]string{"Unseizable non-zombie"}, Temp, syscall.EBUSY, "one of its processes cannot be stopped: another program traces it, such as strace or a debugger, or it is just ending; end that program, or try again"},
	{[]string{"Can't lookup mount="}, Env, syscall.EOPNOTSUPP, ""},
	{[]string{"Unable to detach from", "No such process"}, Temp, syscall.EBUSY, "another program has begun to trace or checkpoint it"},
	{[]string{"Timeout reached"}, Temp, syscall.ETIMEDOUT, "its processes did not stop in time: a process may be waiting for a slow disk or a frozen file system (state D in ps); try again later"},
}

// fileMessages explain CRIU's messages that contain a path. CRIU leaves out the first slash of
// some paths.
var fileMessages = []struct {
	words *regexp.Regexp
	say   string
}{
	{regexp.MustCompile(`^` + noFlock + ` (.*)$`), "CRIU needs the program flock, which is not in its PATH $1: install util-linux"},
	{regexp.MustCompile(`^File /?(.*) has bad size (\d+) \(expect (\d+)\)$`), "/$1 has $2 bytes, but had $3 at the time of the checkpoint"},
	{regexp.MustCompile(`^File /?(.*) has bad mode (\d+) \(expect (\d+)\)$`), "/$1 has the mode $2, but had $3 at the time of the checkpoint"},
	{regexp.MustCompile(`^File /?(.*) has bad build-ID.*$`), "/$1 is another version of the program or library than at the time of the checkpoint (its build-ID differs)"},
	{regexp.MustCompile(`^Can't open file /?(.*?)(?: on restore)?: (.*)$`), "open /$1: $2"},
	{regexp.MustCompile(`^Can't create link remap for (.*)\. Use .*$`), "it uses the deleted file $1, which has another hard link or is on NFS: checkpoint when the job has closed the file, or give the job a local TMPDIR"},
	{regexp.MustCompile(`^Can't open mapped \[(.*) \(deleted\)\].*$`), "it has mapped the deleted file $1, such as a semaphore of Python's multiprocessing or a replaced library, and CRIU cannot save that in the user namespace of a continued job: checkpoints work again when the job has closed the file; the earlier ones need the old version of a library"},
	{regexp.MustCompile(`^Can't dump file (\d+) of that type \[\d+\] (\(.*\))$`), "its descriptor $1 is a device or another file that cannot be checkpointed $2: if the job has only inherited it, start the job with $1>&-"},
	{regexp.MustCompile(`^Can't lookup mount=-?\d+ for fd=([012]) path=(.*)$`), "its descriptor $1 is $2 of another mount namespace, and no path leads to that file here: redirect this stream inside the job's container or service"},
	{regexp.MustCompile(`^Can't lookup mount=-?\d+ for fd=(\d+) path=(.*)$`), "it has $2 open as descriptor $1, on a mount that is not visible here, such as that of another container or service: close this descriptor when you start the job: in the shell, add $1>&- to its command"},
	{regexp.MustCompile(`^Can't lookup mount=-?\d+ for fd=-\d+ path=(.*)$`), "it uses $1 on a mount that is not visible here, such as that of another container or service: start the job and the checkpoint where both see the same mounts"},
}

// explain returns our explanation of a line of CRIU's log. If we have none, it returns the line
// itself, marked as CRIU's.
func explain(line string) string {
	for _, f := range fileMessages {
		if f.words.MatchString(line) {
			return f.words.ReplaceAllString(line, f.say)
		}
	}
	return "CRIU: " + line
}

// toError turns a log into an error.
func (l *criuLog) toError() *Error {
	class, errno, say := Perm, syscall.EINVAL, "CRIU failed and did not say why"
	if len(l.errors) > 0 {
		say = explain(l.errors[0])
	}
lines:
	for _, line := range l.errors {
		if idInUse.MatchString(line) {
			e := fail(Temp, syscall.EBUSY, "the id of one of its processes or threads %w by another process", ErrInUse)
			e.Log = l.errors
			return e
		}
		for _, v := range logRules {
			if slices.ContainsFunc(v.has, func(part string) bool { return !strings.Contains(line, part) }) {
				continue
			}
			if class, errno, say = v.class, v.errno, v.explanation; say == "" {
				say = explain(line)
			}
			break lines
		}
	}
	e := fail(class, errno, "%s", say)
	e.Log = l.errors
	return e
}
