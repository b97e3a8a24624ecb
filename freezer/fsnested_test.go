package freezer

import (
	"encoding/binary"
	"errors"
	"runtime"
	"testing"
	"unsafe"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"golang.org/x/sys/unix"
)

// withNestedThaw calls f on a thread where FITHAW answers EINVAL and leaves the file system
// frozen. Some kernels behave so while they have frozen the file system themselves.
func withNestedThaw(t *testing.T, f func()) {
	t.Helper()
	request := uint32(24) // offset of the low half of the second argument in seccomp_data (seccomp(2))
	if binary.NativeEndian.Uint16([]byte{0, 1}) == 1 {
		request += 4
	}
	const load, equal = unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K
	filter := []unix.SockFilter{
		{Code: load},
		{Code: equal, K: unix.SYS_IOCTL, Jf: 3},
		{Code: load, K: request},
		{Code: equal, K: fithaw, Jf: 1},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ERRNO | uint32(unix.EINVAL)},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW},
	}
	done := make(chan unix.Errno)
	go func() {
		runtime.LockOSThread() // the thread ends with this goroutine, and its filter too
		program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
		_, _, errno := unix.Syscall(unix.SYS_PRCTL, unix.PR_SET_SECCOMP, unix.SECCOMP_MODE_FILTER, uintptr(unsafe.Pointer(&program)))
		if errno == 0 {
			f()
		}
		done <- errno
	}()
	if errno := <-done; errno != 0 {
		t.Skipf("cannot install a seccomp filter: %v", errno)
	}
}

// If FITHAW fails with EINVAL and the file system is still frozen, our thaw has worked: only the
// kernel's own freeze remains. If it is not frozen, another program has thawed it.
func TestFSNestedThawCountsAsAThaw(t *testing.T) {
	needIsolation(t)
	point := newFS(t, "ext4")
	f := must(openFS(must(procfs.Self.Mounts()), point))
	defer f.close()
	for _, nested := range []bool{true, false} {
		var wantErr error
		var wantOthers string
		if nested {
			freezeByHand(t, point)
		} else {
			forceThaw(point)
			wantErr, wantOthers = ErrNotFrozen, f.String()
		}
		withNestedThaw(t, func() {
			if err := ThawFS(t.Context(), point); !errors.Is(err, wantErr) {
				t.Errorf("nested = %v: ThawFS returned %v, want %v", nested, err, wantErr)
			}
			e := f.entry()
			if thawed, err := undoFS(&e); thawed != nested || err != nil {
				t.Errorf("nested = %v: the recovery returned %v, %v; want %v", nested, thawed, err, nested)
			}
			h := &fsHolding{systems: []*fileSystem{f}}
			f.frozen.Store(true)
			if err := h.thaw(); err != nil || h.thawedByOthers() != wantOthers {
				t.Errorf("nested = %v: the guard got %v, and says that others thawed %q; want %q", nested, err, h.thawedByOthers(), wantOthers)
			}
		})
		if frozenFS(t, point) != nested {
			t.Errorf("nested = %v: the thaws have changed the file system's state", nested)
		}
	}
}
