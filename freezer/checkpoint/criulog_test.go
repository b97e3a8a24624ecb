package checkpoint

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// Errors in CRIU's log become errors with a class, an errno and a helpful text.
func TestCRIULogErrorsAreExplained(t *testing.T) {
	t.Parallel()
	const inUse = "is in use by another process"
	for _, c := range []struct {
		log   string
		class Class
		errno syscall.Errno
		want  string // end of the error's text
	}{
		{"(00.0417) pie: 29314: Error (criu/pie/restorer.c:2185): Unable to create a thread: -17\n(00.0428) Error (criu/cr-restore.c:2331): Restoring FAILED.\n", Temp, syscall.EBUSY, inUse},
		{"(00.01) 12: Error (criu/cr-restore.c:1): Can't fork for 12: File exists\n", Temp, syscall.EBUSY, inUse},
		{"(00.01) Error (criu/files-reg.c:1): Can't create link remap for /a/.nfs01. Use link-remap option.\n", Env, syscall.EOPNOTSUPP, "a local TMPDIR"},
		{"(00.01) Error (criu/util.c:1534): rlimit: Can't setup RLIMIT_NOFILE for self: Operation not permitted\n(00.02) Error (criu/files-reg.c:1): Can't open file x: No such file or directory\n", Env, syscall.ENOENT, "open /x: No such file or directory"},
		{"(00.01) Error (criu/files-reg.c:1): Can't open file tmp/a b on restore: Permission denied\n", Env, syscall.EACCES, "open /tmp/a b: Permission denied"},
		{"(00.01) Error (criu/files-reg.c:1): File tmp/a b has bad size 5 (expect 3)\n", Env, syscall.ESTALE, "/tmp/a b has 5 bytes, but had 3 at the time of the checkpoint"},
		{"(00.01) Error (criu/files-reg.c:1): File a has bad mode 0100644 (expect 0100600)\n", Env, syscall.ESTALE, "/a has the mode 0100644, but had 0100600 at the time of the checkpoint"},
		{"(00.01) Error (criu/files-reg.c:1): File bin/a has bad build-ID length 8 (expect 20)\n", Env, syscall.ESTALE, "/bin/a is another version of the program or library than at the time of the checkpoint (its build-ID differs)"},
		{"(00.01) Error (criu/page-xfer.c:1): page-xfer: Unable to spice data: Disk quota exceeded\n", Env, syscall.EDQUOT, "Disk quota exceeded"},
		{"(00.01) Warn  (criu/a.c:1): odd\n(00.01) Error (criu/a.c:2): something else\n", Perm, syscall.EINVAL, "something else"},
		{"(00.01) Error (criu/files-ext.c:1): Can't lookup mount=23 for fd=10 path=/dev/null\n", Env, syscall.EOPNOTSUPP, "it has /dev/null open as descriptor 10, on a mount that is not visible here, such as that of another container or service: close this descriptor when you start the job: in the shell, add 10>&- to its command"},
		{"(00.01) Error (criu/files-reg.c:1): Can't lookup mount=23 for fd=1 path=/a/log\n", Env, syscall.EOPNOTSUPP, "redirect this stream inside the job's container or service"},
		{"(00.01) Error (criu/files-reg.c:1): Can't lookup mount=23 for fd=-3 path=/bin/x\n", Env, syscall.EOPNOTSUPP, "start the job and the checkpoint where both see the same mounts"},
		{"(00.01) Error (compel/src/lib/infect.c:1): Unseizable non-zombie 4711 found, state S, err -1/10\n", Temp, syscall.EBUSY, "end that program, or try again"},
		{"(00.01) Error (criu/files-ext.c:1): Can't dump file 7 of that type [20666] (chr 10:229)\n", Perm, syscall.EINVAL, "start the job with 7>&-"},
		{"", Perm, syscall.EINVAL, "did not say why"},
	} {
		path := filepath.Join(t.TempDir(), "log")
		if err := os.WriteFile(path, []byte(c.log), 0o600); err != nil {
			t.Fatal(err)
		}
		log := readLog(path)
		e := log.toError()
		if e.Class != c.class || e.Errno != c.errno || !strings.HasSuffix(e.Error(), c.want) || errors.Is(e, ErrInUse) != (c.want == inUse) {
			t.Errorf("%q: got class %v, errno %v, %q; want %v, %v, %q", c.log, e.Class, e.Errno, e, c.class, c.errno, c.want)
		}
	}
}
