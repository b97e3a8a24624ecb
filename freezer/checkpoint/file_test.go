package checkpoint

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

// exampleContext returns a small context file with invented images.
func exampleContext(tb testing.TB, compress bool) []byte {
	tb.Helper()
	dir := tb.TempDir()
	for name, text := range map[string]string{"core-7.img": "core", "pages-1.img": strings.Repeat("page ", 40), "empty.img": ""} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			tb.Fatal(err)
		}
	}
	m := &Manifest{Format: imageFormat, Root: 7, Processes: []Process{{PID: 7, Group: 7, Session: 7}}}
	if err := m.sumParts(dir); err != nil {
		tb.Fatal(err)
	}
	var out bytes.Buffer
	if err := writeContext(&out, m, dir, compress); err != nil {
		tb.Fatal(err)
	}
	return out.Bytes()
}

// A file is refused if any byte was changed, or if it was truncated. Compressed files are
// tested only by truncation: some of their bits have no effect on the data.
func TestChangedOrTruncatedFilesAreRefused(t *testing.T) {
	whole := exampleContext(t, false)
	if _, err := Inspect(bytes.NewReader(whole), true); err != nil {
		t.Fatal(err)
	}
	// To save time, test every 7th byte only. This still tests every kind of field.
	for i := 0; i < len(whole); i += 7 {
		bad := bytes.Clone(whole)
		bad[i] ^= 0x10
		if _, err := Inspect(bytes.NewReader(bad), true); !isDamage(err) {
			t.Errorf("byte %d changed: got error %v, want a damaged file", i, err)
		}
		if _, err := Inspect(bytes.NewReader(whole[:i]), true); !isDamage(err) {
			t.Errorf("cut at byte %d of %d: got error %v, want a damaged file", i, len(whole), err)
		}
	}
	packed := exampleContext(t, true)
	for i := 0; i < len(packed); i += 7 {
		if _, err := Inspect(bytes.NewReader(packed[:i]), true); !isDamage(err) {
			t.Errorf("zstd, cut at byte %d of %d: got error %v, want a damaged file", i, len(packed), err)
		}
	}
	for _, data := range [][]byte{whole, packed} {
		more := append(bytes.Clone(data), "more"...)
		if _, err := Inspect(bytes.NewReader(more), true); !isDamage(err) {
			t.Errorf("more data after the end: got error %v, want a damaged file", err)
		}
	}
}

func isDamage(err error) bool {
	var e *Error
	return errors.As(err, &e) && e.Class == Perm
}

func TestErrorNamesTheDamagedPart(t *testing.T) {
	whole := exampleContext(t, false)
	for _, part := range []struct{ text, name string }{{"core", "core-7.img"}, {"page page", "pages-1.img"}, {`"format"`, manifestName}} {
		bad := bytes.Clone(whole)
		at := bytes.LastIndex(bad, []byte(part.text))
		bad[at] ^= 1
		_, err := Inspect(bytes.NewReader(bad), true)
		if !errors.Is(err, ErrDamaged) || !strings.Contains(err.Error(), part.name) {
			t.Errorf("%s changed: got error %v, want %v with that name", part.name, err, ErrDamaged)
		}
		_, err = Inspect(bytes.NewReader(whole[:at]), true)
		if !errors.Is(err, ErrDamaged) || !strings.Contains(err.Error(), part.name) {
			t.Errorf("cut in %s: got error %v, want %v with that name", part.name, err, ErrDamaged)
		}
	}
}

// The error tells damaged padding after the last member from a damaged end of the archive.
func TestErrorNamesDamageAfterTheLastMember(t *testing.T) {
	whole := exampleContext(t, false)
	for fromEnd, want := range map[int]string{
		2*blockSize + 1: "pages-1.img: the bytes after it are not zero",
		2 * blockSize:   "the end: it has other bytes than zeros",
		1:               "the end: it has other bytes than zeros",
	} {
		bad := bytes.Clone(whole)
		bad[len(bad)-fromEnd] = 1
		if _, err := Inspect(bytes.NewReader(bad), true); !errors.Is(err, ErrDamaged) || !strings.HasSuffix(err.Error(), want) {
			t.Errorf("byte %d from the end changed: got error %v, want %q", fromEnd, err, want)
		}
	}
}

func TestLaterFormatsAreRefused(t *testing.T) {
	later := bytes.Replace(exampleContext(t, false), []byte("lockerd context 2 "), []byte("lockerd context 3 "), 1)
	_, err := Inspect(bytes.NewReader(later), true)
	if !isDamage(err) || errors.Is(err, ErrDamaged) || !strings.Contains(err.Error(), "format 3") {
		t.Errorf("got error %v, want one that names format 3", err)
	}
}

// If a context file ends within its first header, the error says so. Another kind of file gets
// another error.
func TestFileCutInItsHeaderIsReported(t *testing.T) {
	for _, compress := range []bool{false, true} {
		whole := exampleContext(t, compress)
		for _, n := range []int{0, 4, 100} {
			_, err := Inspect(bytes.NewReader(whole[:n]), false)
			if want := "header of MANIFEST: the file ends in the middle of it"; !errors.Is(err, ErrDamaged) || !strings.Contains(err.Error(), want) {
				t.Errorf("%d bytes, zstd %t: got error %v, want %q", n, compress, err, want)
			}
		}
	}
	for _, other := range []string{"x", strings.Repeat("text\n", 1000), strings.Repeat("\x00", 4096)} {
		if _, err := Inspect(strings.NewReader(other), false); !errors.Is(err, ErrDamaged) || !strings.Contains(err.Error(), "it is not a context file") {
			t.Errorf("%.8q: got error %v, want that it is not a context file", other, err)
		}
	}
}

// Restart checks the whole file before it starts a process.
func TestRestartFromADamagedFileStartsNothing(t *testing.T) {
	t.Parallel()
	needCRIU(t)
	j := startRole(t, "count")
	file, _ := j.save(t)
	data, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	n := j.number()
	for _, bad := range [][]byte{data[:len(data)/2], append(data[:len(data)-blockSize*30:len(data)-blockSize*30], bytes.Repeat([]byte{1}, blockSize*30)...)} {
		if err := os.WriteFile(file, bad, 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := Restart(t.Context(), Plan{File: file}); !errors.Is(err, ErrDamaged) || !isDamage(err) || !strings.HasPrefix(err.Error(), file+": ") {
			t.Errorf("restart: got error %v, want %v with the file's name", err, ErrDamaged)
		}
	}
	if exists(j.pid()) || j.number() != n {
		t.Error("the restart has started a process")
	}
	checkNoPrivateDirs(t, j.dir)
}

func FuzzInspect(f *testing.F) {
	f.Add(exampleContext(f, false))
	f.Add(exampleContext(f, true))
	f.Fuzz(func(t *testing.T, data []byte) {
		m, err := Inspect(bytes.NewReader(data), true)
		if e := (*Error)(nil); err != nil && !errors.As(err, &e) {
			t.Errorf("got an error without a class: %v", err)
		}
		if err == nil && (m == nil || len(m.Processes) == 0) {
			t.Error("Inspect accepted a file without processes")
		}
	})
}

// FuzzManifest tests manifests with a correct checksum.
func FuzzManifest(f *testing.F) {
	m := &Manifest{Format: imageFormat, Root: 7, Processes: []Process{{PID: 7, Group: 5, Session: 3, Threads: []int{8}}}, Parts: []Part{{Name: "core-7.img"}}}
	text, err := m.encode()
	if err != nil {
		f.Fatal(err)
	}
	f.Add(text[bytes.IndexByte(text, '\n')+1:])
	f.Fuzz(func(t *testing.T, body []byte) {
		m, err := decodeManifest(append(fmt.Appendf(nil, manifestLine, imageFormat, crc32.Checksum(body, castagnoli)), body...))
		if err != nil {
			if !isDamage(err) {
				t.Errorf("got error %v, want a damaged file", err)
			}
			return
		}
		for _, p := range m.Parts {
			if filepath.Base(p.Name) != p.Name || p.Name == manifestName || p.Size < 0 {
				t.Errorf("got the invalid part %+v", p)
			}
		}
		for _, p := range m.Processes {
			if p.PID <= 0 {
				t.Errorf("got the invalid process %+v", p)
			}
		}
		_, _ = m.leaders(true, true)
	})
}

// FuzzText tests the parser of CRIU's log.
func FuzzText(f *testing.F) {
	f.Add("(00.01) Error (criu/files-reg.c:1): File tmp/a b has bad size 5 (expect 3)\n(00.02) Warn  (criu/a.c:1): odd")
	f.Fuzz(func(t *testing.T, text string) {
		var l criuLog
		l.scan(strings.NewReader(text))
		if e := l.toError(); e.Error() == "" || strings.Contains(e.Error(), "\n") || e.Errno == 0 || len(l.errors) > maxLog {
			t.Errorf("%q: got the error %q with errno %d and %d lines; want one line, an errno and at most %d", text, e, e.Errno, len(l.errors), maxLog)
		}
	})
}

func FuzzImage(f *testing.F) {
	f.Add([]byte("\x19\x43\x56\x54\x01\x02\x03\x04\x02\x00\x00\x00ab\x00\x00\x00\x00"))
	f.Fuzz(func(t *testing.T, data []byte) {
		if img, err := parseImage(data); err == nil && !bytes.Equal(img.bytes(), data) {
			t.Error("the image changes when it is read and written again")
		}
	})
}

func TestRelocationsChangePaths(t *testing.T) {
	for _, c := range []struct{ text, path, want string }{
		{"/tmp/foo=/new", "/tmp/foo", "/new"},
		{"/tmp/foo=/new", "/tmp/foo/1", "/new/1"},
		{"/tmp/foo=/new", "/tmp/fooz", "/tmp/fooz"},
		{"/tmp/foo=/new", "/var/tmp/foo", "/var/tmp/foo"},
		{`/a\=b=/c`, "/a=b/d", "/c/d"},
		{`/a=/c\=d`, "/a/e", "/c=d/e"},
		{`/a\\=/c`, `/a\/e`, "/c/e"},
		{`/a\x=/c`, `/a\x/e`, "/c/e"},
		{"/=/root", "/etc", "/root/etc"},
		{"/=/root", "", ""}, // a socket without a directory has this empty path
		{"/a", "", "the relocation \"/a\" is not OLDPATH=NEWPATH"},
		{"/a=/b=/c", "", `the relocation "/a=/b=/c" has more than one equals sign; if a path contains one, write it as \=`},
		{"a=/b", "", `the old path of the relocation "a=/b" is not canonical: give an absolute path, without ., .. and //`},
		{"/a/../c=/b", "", `the old path of the relocation "/a/../c=/b" is not canonical: give an absolute path, without ., .. and //`},
		{"//=/b", "", `the old path of the relocation "//=/b" is not canonical: give an absolute path, without ., .. and //`},
		{"/a//=/b", "", `the old path of the relocation "/a//=/b" is not canonical: give an absolute path, without ., .. and //`},
		{"/a/=/b", "/a/c", "/b/c"},
		{"/a=", "", `the relocation "/a=" is not OLDPATH=NEWPATH`},
	} {
		r, err := ParseRelocation(c.text)
		got := relocate(c.path, []Relocation{r})
		if err != nil {
			got = err.Error()
		}
		if got != c.want {
			t.Errorf("%s: got %q for %q, want %q", c.text, got, c.path, c.want)
		}
	}
	first := []Relocation{{"/a/b", "/1"}, {"/a", "/2"}}
	if got := relocate("/a/b/c", first) + relocate("/a/c", first); got != "/1/c/2/c" {
		t.Errorf("two relocations match: got %q, want the result of the first one", got)
	}
}

// If the disk with the file is full, Restart unpacks the images in TMPDIR.
func TestRestartFromAFullDiskUsesTMPDIR(t *testing.T) {
	needCRIU(t)
	j := startRole(t, "count")
	full, other := t.TempDir(), t.TempDir()
	for dir, size := range map[string]string{full: "size=32m", other: "size=4k"} {
		if err := unix.Mount("tmpfs", dir, "tmpfs", 0, size); err != nil {
			t.Skip("this test needs to mount a file system: ", err)
		}
		t.Cleanup(func() { _ = unix.Unmount(dir, unix.MNT_DETACH) })
	}
	file, _ := j.save(t, func(o *Order) { o.File, o.Compress = filepath.Join(full, "x"), true })
	f, err := os.Create(filepath.Join(full, "fill"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if _, err := io.Copy(f, zeros{}); !errors.Is(err, syscall.ENOSPC) {
		t.Fatal(err)
	}
	t.Setenv("TMPDIR", other)
	var e *Error
	if _, err := Restart(t.Context(), Plan{File: file}); !errors.As(err, &e) || e.Class != Temp || e.Errno != syscall.ENOSPC {
		t.Errorf("both disks full: got error %v, want a temporary one with %v", err, syscall.ENOSPC)
	}
	t.Setenv("TMPDIR", j.dir)
	restart(t, Plan{File: file})
	j.awaitProgress(t)
	checkNoPrivateDirs(t, full)
	checkNoPrivateDirs(t, j.dir)
}

// zeros reads like /dev/zero.
type zeros struct{}

func (zeros) Read(p []byte) (int, error) { clear(p); return len(p), nil }

func TestRelocatedJobFindsItsFiles(t *testing.T) {
	t.Parallel()
	needCRIU(t)
	j := startRole(t, "count")
	file, _ := j.save(t)
	moved := &job{cmd: j.cmd, dir: filepath.Join(t.TempDir(), "with=sign")}
	if err := os.Rename(j.dir, moved.dir); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.Mkdir(j.dir, 0o700) })
	file = moved.path(filepath.Base(file))
	_, err := Restart(t.Context(), Plan{File: file})
	if e := (*Error)(nil); !errors.As(err, &e) || e.Class != Env || e.Errno != syscall.ENOENT {
		t.Errorf("without a relocation: got error %v, want %v of the class Env", err, syscall.ENOENT)
	}
	r, err := ParseRelocation(j.dir + "=" + strings.ReplaceAll(moved.dir, "=", `\=`))
	if err != nil {
		t.Fatal(err)
	}
	restart(t, Plan{File: file, Relocations: []Relocation{r}})
	moved.awaitProgress(t)
	if cwd, err := os.Readlink(fmt.Sprintf("/proc/%d/cwd", j.pid())); err != nil || cwd != moved.dir {
		t.Errorf("got the working directory %s, error %v; want %s", cwd, err, moved.dir)
	}
}

func TestRestartFailsIfAnOpenFileHasChanged(t *testing.T) {
	t.Parallel()
	needCRIU(t)
	j := startScript(t, `echo old >read; exec 5<read; i=0; while :; do i=$((i+1)); echo $i; sleep 0.01; done`)
	file, r := j.save(t)
	if err := os.WriteFile(j.path("read"), []byte("a new one"), 0o600); err != nil {
		t.Fatal(err)
	}
	_, err := Restart(t.Context(), Plan{File: file})
	var e *Error
	if want := j.path("read") + " has 9 bytes, but had 4 at the time of the checkpoint"; !errors.As(err, &e) || e.Class != Env || e.Errno != syscall.ESTALE || err.Error() != want {
		t.Errorf("got error %v, want %q", err, want)
	}
	for _, p := range r.Manifest.Processes { // CRIU has started some of them
		reapAll([]int{p.PID})
	}
	if err := os.WriteFile(j.path("read"), []byte("old\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	restart(t, Plan{File: file})
	j.awaitProgress(t)
}

func TestCheckpointToAFullDiskLeavesNothing(t *testing.T) {
	t.Parallel()
	c := needCRIU(t)
	j := startRole(t, "count")
	small := t.TempDir()
	if err := unix.Mount("tmpfs", small, "tmpfs", 0, "size=256k"); err != nil {
		t.Skip("this test needs to mount a file system: ", err)
	}
	t.Cleanup(func() { _ = unix.Unmount(small, unix.MNT_DETACH) })
	for _, sig := range []syscall.Signal{0, syscall.SIGKILL} {
		_, err := Checkpoint(t.Context(), Order{Target: Tree(j.pid()), File: filepath.Join(small, "x"), Signal: sig, CRIU: c})
		if want := "the file system of " + small + " is full: make room there"; !errors.Is(err, syscall.ENOSPC) || !strings.Contains(err.Error(), want) {
			t.Errorf("signal %d: got error %v, want %q", sig, err, want)
		}
		if left, _ := os.ReadDir(small); len(left) > 0 {
			t.Errorf("signal %d: the files %v were not removed", sig, left)
		}
		j.awaitProgress(t)
		// The writer is full only after CRIU has written the images. With SIGKILL, the
		// processes are still frozen then.
		var out bytes.Buffer
		_, err = Checkpoint(t.Context(), Order{Target: Tree(j.pid()), Writer: &limited{&out, 1 << 20}, Signal: sig, CRIU: c})
		if !errors.Is(err, syscall.ENOSPC) || strings.Contains(err.Error(), "the file system of") {
			t.Errorf("signal %d, full writer: got error %v, want %v without advice about a file system", sig, err, syscall.ENOSPC)
		}
		j.awaitProgress(t)
		// The images are in Order.Scratch, and that is full before CRIU has written them.
		_, err = Checkpoint(t.Context(), Order{Target: Tree(j.pid()), Writer: &out, Scratch: small, Signal: sig, CRIU: c})
		if want := "the file system of " + small + " is full"; !errors.Is(err, syscall.ENOSPC) || !strings.Contains(err.Error(), want) {
			t.Errorf("signal %d, full scratch directory: got error %v, want %q", sig, err, want)
		}
		j.awaitProgress(t)
	}
	// The disk is full after CRIU has written the images, but before the context file is
	// written.
	room := t.TempDir()
	if err := unix.Mount("tmpfs", room, "tmpfs", 0, "size=20m"); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = unix.Unmount(room, unix.MNT_DETACH) })
	fill := func() {
		if err := os.WriteFile(filepath.Join(room, "filler"), make([]byte, 20<<20), 0o600); !errors.Is(err, syscall.ENOSPC) {
			t.Errorf("filling %s: got error %v, want %v", room, err, syscall.ENOSPC)
		}
	}
	_, err := Checkpoint(t.Context(), Order{Target: Tree(j.pid()), File: filepath.Join(room, "x"), CRIU: c, Copied: fill})
	if want := "the file system of " + room + " is full"; !errors.Is(err, syscall.ENOSPC) || !strings.Contains(err.Error(), want) {
		t.Errorf("disk full after the images: got error %v, want %q", err, want)
	}
	j.awaitProgress(t)
}

// The disk can become full at any of the files that a checkpoint creates. The test uses
// several small file systems, so that the checkpoint fails at a different file on each.
func TestDiskFullAtEveryStepOfACheckpoint(t *testing.T) {
	t.Parallel()
	c := needCRIU(t)
	j := startRole(t, "count")
	options := []string{"size=4k", "size=8k", "size=16k"}
	for n := 2; n <= 12; n++ { // the root directory uses one inode
		options = append(options, fmt.Sprintf("nr_inodes=%d", n))
	}
	for _, option := range options {
		small := t.TempDir()
		if err := unix.Mount("tmpfs", small, "tmpfs", 0, option); err != nil {
			t.Skip("this test needs to mount a file system: ", err)
		}
		t.Cleanup(func() { _ = unix.Unmount(small, unix.MNT_DETACH) })
		_, err := Checkpoint(t.Context(), Order{Target: Tree(j.pid()), File: filepath.Join(small, "x"), Signal: syscall.SIGKILL, CRIU: c})
		if want := "the file system of " + small + " is full: make room there"; !errors.Is(err, syscall.ENOSPC) || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got error %v, want %q", option, err, want)
		}
		if left, _ := os.ReadDir(small); len(left) > 0 {
			t.Errorf("%s: the files %v were not removed", option, left)
		}
		j.awaitProgress(t)
	}
}

func TestCheckpointOptionsAreObeyed(t *testing.T) {
	t.Parallel()
	c := needCRIU(t)
	j := startRole(t, "count")
	file := j.path("x")
	if err := os.WriteFile(file, []byte("old"), 0o600); err != nil {
		t.Fatal(err)
	}
	o := Order{Target: Tree(j.pid()), File: file, CRIU: c, Exclusive: true}
	if _, err := Checkpoint(t.Context(), o); !errors.Is(err, syscall.EEXIST) {
		t.Errorf("Exclusive: got error %v, want %v", err, syscall.EEXIST)
	}
	o.Exclusive, o.Backup = false, j.path("x~")
	o.Locks = []Lock{{Name: "scratch", Mode: "exclusive", Fence: 12}}
	if _, err := Checkpoint(t.Context(), o); err != nil {
		t.Fatal(err)
	}
	if old, err := os.ReadFile(o.Backup); err != nil || string(old) != "old" {
		t.Errorf("got the backup %q, error %v; want %q", old, err, "old")
	}
	f, err := os.Open(file)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	m, err := Inspect(f, true)
	if err != nil || m.Host == "" || m.Kernel == "" || len(m.Features) == 0 || len(m.Locks) != 1 || m.Locks[0] != o.Locks[0] || m.CRIU != c.Version {
		t.Errorf("got the manifest %+v, error %v; want the host, the kernel, the processor's features, the version of CRIU and the lock", m, err)
	}
	out := -1
	for i, f := range m.Files {
		if f.Path == j.path("out") {
			out = i
		}
	}
	if out < 0 || !m.Files[out].Written || m.Files[out].Size == 0 || time.Since(m.Files[out].Modified) > time.Hour {
		t.Errorf("got the files %+v in the manifest, want %s as a file that was written", m.Files, j.path("out"))
	}
	if _, err := Checkpoint(context.Background(), Order{Target: Tree(j.pid()), File: file, CRIU: c, Incremental: true}); !errors.Is(err, syscall.EOPNOTSUPP) {
		t.Errorf("Incremental: got error %v, want %v", err, syscall.EOPNOTSUPP)
	}
	j.awaitProgress(t)
}

// failSystemCall makes a system call fail for the rest of the calling goroutine. The seccomp filter
// applies to this thread only. The thread is never unlocked, so that no other goroutine runs with
// the filter.
func failSystemCall(t *testing.T, call uint32, errno syscall.Errno) {
	t.Helper()
	runtime.LockOSThread()
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}, // the number of the system call
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: call, Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ERRNO | uint32(errno)},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ALLOW},
	}
	program := &unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
	if err == nil {
		err = unix.Prctl(unix.PR_SET_SECCOMP, unix.SECCOMP_MODE_FILTER, uintptr(unsafe.Pointer(program)), 0, 0)
	}
	if err != nil {
		t.Skip("cannot filter system calls: ", err)
	}
}

// On some file systems, such as NFS, renameat2(2) fails with EINVAL. A checkpoint with
// Exclusive works there too, and replaces no file.
func TestExclusiveWorksWithoutRenameFlags(t *testing.T) {
	failSystemCall(t, unix.SYS_RENAMEAT2, unix.EINVAL)
	dir := t.TempDir()
	o := &Order{File: filepath.Join(dir, "f"), Exclusive: true}
	publish := func(text string) error {
		private, err := newPrivateDir(dir)
		if err != nil {
			t.Fatal(err)
		}
		defer private.remove()
		if err := os.WriteFile(private.path("context"), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return o.publish(private)
	}
	if err := publish("first"); err != nil {
		t.Fatal(err)
	}
	if err := publish("second"); !errors.Is(err, syscall.EEXIST) {
		t.Errorf("the file exists: got error %v, want %v", err, syscall.EEXIST)
	}
	if text, err := os.ReadFile(o.File); err != nil || string(text) != "first" {
		t.Errorf("the file has %q, error %v; want %q", text, err, "first")
	}
	checkNoPrivateDirs(t, dir)
}

// A checkpoint with a backup loses no file except an older backup. If the backup cannot be
// made, the old file stays.
func TestBackupReplacesOnlyAnOlderBackup(t *testing.T) {
	t.Parallel()
	c := needCRIU(t)
	j := startRole(t, "count")
	write := func(path, text string) string {
		t.Helper()
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	save := func(file, backup string) error {
		_, err := Checkpoint(t.Context(), Order{Target: Tree(j.pid()), File: file, Backup: backup, CRIU: c})
		checkNoPrivateDirs(t, j.dir)
		return err
	}
	refused := func(what, backup string, errno syscall.Errno) {
		t.Helper()
		file := write(j.path("refused"), "old")
		before, _ := os.Lstat(backup)
		err := save(file, backup)
		after, _ := os.Lstat(backup)
		text, e := os.ReadFile(file)
		if !errors.Is(err, errno) || e != nil || string(text) != "old" || (before == nil) != (after == nil) || before != nil && !os.SameFile(before, after) {
			t.Errorf("%s: got error %v, want %v; the old file has %q (%v), want %q; at the backup's path is %v, want %v", what, err, errno, text, e, "old", after, before)
		}
	}
	refused("the file itself", j.path("refused"), syscall.EINVAL)
	refused("the file itself, by another path", filepath.Dir(j.dir)+"/./"+filepath.Base(j.dir)+"/refused", syscall.EINVAL)
	linkedDir := filepath.Join(t.TempDir(), "link")
	if err := os.Symlink(j.dir, linkedDir); err != nil {
		t.Fatal(err)
	}
	refused("the file itself, through a link", linkedDir+"/refused", syscall.EINVAL)
	fifo := j.path("fifo")
	if err := unix.Mkfifo(fifo, 0o600); err != nil {
		t.Fatal(err)
	}
	refused("a pipe", fifo, syscall.EINVAL)
	dir := j.path("dir")
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	refused("a directory", dir, syscall.EISDIR)
	refused("in a missing directory", j.path("none/x~"), syscall.ENOENT)
	other := j.path("other")
	if err := os.Mkdir(other, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := unix.Mount("tmpfs", other, "tmpfs", 0, "size=64k"); err != nil {
		t.Skip("this test needs to mount a file system: ", err)
	}
	t.Cleanup(func() { _ = unix.Unmount(other, unix.MNT_DETACH) })
	refused("on another file system", write(other+"/x~", "older"), syscall.EXDEV)

	file, backup := write(j.path("x"), "old"), write(j.path("x~"), "older")
	if err := save(file, backup); err != nil {
		t.Fatal(err)
	}
	if text, err := os.ReadFile(backup); err != nil || string(text) != "old" {
		t.Errorf("got the backup %q, error %v; want %q", text, err, "old")
	}
	linked := j.path("linked")
	if err := os.Link(file, linked); err != nil {
		t.Fatal(err)
	}
	want, err := os.Stat(file)
	if err != nil {
		t.Fatal(err)
	}
	if err := save(file, linked); err != nil {
		t.Fatal(err)
	}
	got, err := os.Stat(linked)
	if err != nil || !os.SameFile(want, got) {
		t.Errorf("the backup's path was a hard link to the file: got %v, error %v; want the old file there", got, err)
	}
	j.awaitProgress(t)
}

func TestCheckpointAndRestartThroughAPipe(t *testing.T) {
	t.Parallel()
	needCRIU(t)
	j := startRole(t, "count")
	var out bytes.Buffer
	j.save(t, func(o *Order) { o.File, o.Writer, o.Compress = "", &out, true })
	if !bytes.HasPrefix(out.Bytes(), zstdMagic) {
		t.Error("the output is not compressed with zstd")
	}
	restart(t, Plan{Reader: &out})
	j.awaitProgress(t)
}

func TestCompressionHalvesTheFileSize(t *testing.T) {
	t.Parallel()
	needCRIU(t)
	for _, c := range []struct {
		name  string
		start func(*testing.T) *job
	}{
		{"Go", func(t *testing.T) *job { return startRole(t, "threads") }},
		{"Python", func(t *testing.T) *job {
			if _, err := exec.LookPath("python3"); err != nil {
				if os.Getenv("LOCKERD_REQUIRE_CRIU") != "" {
					t.Fatal(err)
				}
				t.Skip("this test needs Python: ", err)
			}
			return startScript(t, `exec python3 -c 'import time
words = {str(i): [i, str(i) * 3] for i in range(100000)}
print(len(repr(words)), flush=True)
time.sleep(1000)'`)
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			j := c.start(t)
			_, plain := j.save(t, func(o *Order) { o.Signal = 0 })
			_, packed := j.save(t, func(o *Order) { o.Signal, o.Compress = 0, true })
			t.Logf("%d bytes without compression, %d with it", plain.Size, packed.Size)
			if packed.Size*2 > plain.Size {
				t.Errorf("got %d bytes with compression, want at most half of %d", packed.Size, plain.Size)
			}
		})
	}
}

func TestTCPConnectionsAreRestoredOrClosed(t *testing.T) {
	t.Parallel()
	c := needCRIU(t)
	j := startRole(t, "talk")
	_, err := Checkpoint(t.Context(), Order{Target: Tree(j.pid()), File: j.path("x"), CRIU: c})
	if e := (*Error)(nil); !errors.As(err, &e) || e.Errno != syscall.ENOTCONN || !strings.Contains(err.Error(), "open TCP connection") {
		t.Errorf("default for an open connection: got error %v, want %v", err, syscall.ENOTCONN)
	}
	j.awaitProgress(t)
	file, _ := j.save(t, func(o *Order) { o.TCP = TCPRestore })
	r := restart(t, Plan{File: file})
	j.awaitProgress(t)
	_ = r.Signal(syscall.SIGKILL)
	_, _ = r.Wait()

	k := startRole(t, "talk")
	file, _ = k.save(t, func(o *Order) { o.TCP = TCPClose })
	restart(t, Plan{File: file})
	k.await(t, "the job to notice that its connection is closed", func() bool { return strings.Contains(strings.Join(k.lines(), "\n"), "closed") })
}

// If another process listens at the job's port, the restart may succeed later.
func TestTakenPortIsATemporaryError(t *testing.T) {
	t.Parallel()
	c := needCRIU(t)
	j := startRole(t, "listen")
	address := j.lines()[0]
	file, r := j.save(t, func(o *Order) { o.Signal = 0 }) // the job runs on, and keeps its port
	_, err := Restart(t.Context(), Plan{File: file, NewPIDs: true, CRIU: c})
	if e := (*Error)(nil); !errors.As(err, &e) || e.Class != Temp || e.Errno != syscall.EADDRINUSE || !strings.HasPrefix(err.Error(), "another process already uses its TCP port ") {
		t.Errorf("got error %v, want a temporary one with %v", err, syscall.EADDRINUSE)
	}
	if conn, err := net.Dial("tcp", address); err != nil {
		t.Errorf("the first job does not listen any more: %v", err)
	} else {
		_ = conn.Close()
	}
	j.kill()
	var job *Job
	j.await(t, "the port to be free", func() bool {
		if job, err = Restart(t.Context(), Plan{File: file, CRIU: c}); errors.Is(err, syscall.EADDRINUSE) || errors.Is(err, syscall.EBUSY) {
			return false // another process got the port or the pid in the meantime
		}
		if err != nil {
			t.Fatal(err)
		}
		return true
	})
	t.Cleanup(func() {
		_ = job.Signal(syscall.SIGKILL)
		_, _ = job.Wait()
	})
	conn, err := net.Dial("tcp", address)
	if err != nil {
		t.Fatalf("process %d does not listen at %s: %v", r.Manifest.Root, address, err)
	}
	_ = conn.Close()
}

// The context file may be in another user's directory. That user can rename our private
// directory there, and put a link in its place. We must remove our images, and nothing behind
// the link.
func TestSwappedPrivateDirectoryDoesNoHarm(t *testing.T) {
	t.Parallel()
	c := needCRIU(t)
	j := startRole(t, "count")
	theirs, victim := t.TempDir(), t.TempDir()
	if err := os.WriteFile(filepath.Join(victim, "hers"), []byte("x"), 0o600); err != nil {
		t.Fatal(err)
	}
	stolen := ""
	swap := func() {
		found, _ := filepath.Glob(filepath.Join(theirs, privateDirPattern))
		if len(found) != 1 {
			t.Fatalf("got the private directories %v, want one", found)
		}
		stolen = filepath.Join(theirs, "stolen")
		if err := errors.Join(os.Rename(found[0], stolen), os.Symlink(victim, found[0])); err != nil {
			t.Fatal(err)
		}
	}
	file := filepath.Join(theirs, "x")
	for _, sig := range []syscall.Signal{0, syscall.SIGKILL} {
		if _, err := Checkpoint(t.Context(), Order{Target: Tree(j.pid()), File: file, Signal: sig, CRIU: c, Copied: swap}); err != nil {
			t.Fatalf("signal %d: %v", sig, err)
		}
		if left, err := os.ReadDir(stolen); err != nil || len(left) > 0 {
			t.Errorf("signal %d: the images %v were not removed (%v)", sig, left, err)
		}
		if left, err := os.ReadDir(victim); err != nil || len(left) != 1 {
			t.Errorf("signal %d: the directory behind the link has %v (%v), want its one file", sig, left, err)
		}
		if err := os.RemoveAll(stolen); err != nil {
			t.Fatal(err)
		}
		links, _ := filepath.Glob(filepath.Join(theirs, privateDirPattern))
		for _, l := range links {
			_ = os.Remove(l)
		}
	}
	_ = j.cmd.Wait()
	restart(t, Plan{File: file})
	j.awaitProgress(t)
}

// A directory can have the name of a private directory without being one of ours. Nothing in it
// is removed.
func TestForeignPrivateDirectoriesAreKept(t *testing.T) {
	testenv.NeedRoot(t, "only root can change the owner of a file")
	dir := t.TempDir()
	emptyForeign, openToAll, withoutLock := filepath.Join(dir, ".checkpoint-1"), filepath.Join(dir, ".checkpoint-2"), filepath.Join(dir, ".checkpoint-3")
	withLock := filepath.Join(t.TempDir(), ".checkpoint-5")
	filledLock := filepath.Join(dir, ".checkpoint-6")
	foreignDir, foreignLock := filepath.Join(dir, ".checkpoint-7"), filepath.Join(dir, ".checkpoint-8")
	link, target := filepath.Join(dir, ".checkpoint-4"), filepath.Join(dir, "target")
	err := errors.Join(
		os.Mkdir(emptyForeign, 0o700), os.Chown(emptyForeign, 65534, 65534),
		os.Mkdir(openToAll, 0o700), os.Chmod(openToAll, 0o777),
		os.Mkdir(withoutLock, 0o700), os.WriteFile(filepath.Join(withoutLock, "hers"), nil, 0o600),
		os.Mkdir(withLock, 0o700), os.WriteFile(filepath.Join(withLock, privateDirLock), nil, 0o600), os.WriteFile(filepath.Join(withLock, "hers"), nil, 0o600),
		os.Mkdir(filledLock, 0o700), os.WriteFile(filepath.Join(filledLock, privateDirLock), []byte("hers"), 0o600),
		os.Mkdir(foreignDir, 0o700), os.WriteFile(filepath.Join(foreignDir, privateDirLock), nil, 0o600), os.Chown(foreignDir, 65534, 65534),
		os.Mkdir(foreignLock, 0o700), os.WriteFile(filepath.Join(foreignLock, privateDirLock), nil, 0o600), os.Chown(filepath.Join(foreignLock, privateDirLock), 65534, 65534),
		os.Mkdir(target, 0o700), os.WriteFile(filepath.Join(target, privateDirLock), nil, 0o600), os.Symlink(target, link),
	)
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{emptyForeign, openToAll, withoutLock} {
		if d, err := forImages.open(name); !errors.Is(err, errNotOurDir) {
			t.Errorf("%s: got %v, error %v; want %v", name, d, err, errNotOurDir)
		}
	}
	if d, err := forImages.open(link); !errors.Is(err, syscall.ENOTDIR) {
		t.Errorf("a link: got %v, error %v; want %v", d, err, syscall.ENOTDIR)
	}
	if d, err := forImages.open(withLock); !errors.Is(err, syscall.EEXIST) {
		t.Errorf("a directory with a file named lock: got %v, error %v; want %v", d, err, syscall.EEXIST)
	}
	Sweep(dir)
	for _, name := range []string{filepath.Join(withoutLock, "hers"), filepath.Join(withLock, "hers"), filepath.Join(withLock, privateDirLock), filepath.Join(filledLock, privateDirLock), filepath.Join(target, privateDirLock), filepath.Join(foreignDir, privateDirLock), filepath.Join(foreignLock, privateDirLock)} {
		if !fileExists(name) {
			t.Errorf("%s was removed", name)
		}
	}
}

// TestUnfinishedRemovalIsFinishedLater removes a private directory that cannot be emptied at
// first. A later Sweep removes the rest.
func TestUnfinishedRemovalIsFinishedLater(t *testing.T) {
	testenv.NeedRoot(t, "only root can mount")
	dir := t.TempDir()
	d, err := newPrivateDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	mounted := filepath.Join(d.dir, "images")
	if err := unix.Mount("tmpfs", mounted, "tmpfs", 0, ""); err != nil {
		t.Fatal(err)
	}
	d.remove()
	if err := unix.Unmount(mounted, 0); err != nil {
		t.Fatal(err)
	}
	if !fileExists(d.dir) {
		t.Fatal("the directory was removed with a mount in it")
	}
	if Sweep(dir); fileExists(d.dir) {
		t.Errorf("%s is still there", d.dir)
	}
}
