package testenv

import (
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// An Ability is a feature that Linux usually has, and that a sandbox such as gVisor may lack. The probes
// share no code with the product, so a fault of the product skips no test.
type Ability struct {
	name  string
	probe func() bool
}

func newAbility(name string, probe func() bool) Ability { return Ability{name, sync.OnceValue(probe)} }

// The abilities that tests may need.
var (
	Pidfds       = newAbility("pidfd_open(2)", func() bool { return opened(unix.PidfdOpen(os.Getpid(), 0)) })
	SignalMasks  = newAbility("signal masks in /proc/PID/status", func() bool { return hasField("status", "SigIgn") })
	MountIDs     = newAbility("mnt_id in /proc/PID/fdinfo", func() bool { return hasField("fdinfo/1", "mnt_id") })
	SystemCalls  = newAbility("/proc/PID/syscall", func() bool { return unix.Access("/proc/self/syscall", unix.F_OK) == nil })
	ChosenPIDs   = newAbility("kernel.ns_last_pid", func() bool { return sysctl(sysctls, "kernel.ns_last_pid") != "" })
	WaitChannels = newAbility("names in /proc/PID/wchan", hasWaitChannels)
	TTYDevice    = newAbility("complete terminals, with /dev/tty", hasTTYDevice)
	SocketPeers  = newAbility("a working SO_PEERCRED", hasSocketPeers)
	SocketDiag   = newAbility("sock_diag(7)", hasSocketDiag)
	TCPDetails   = newAbility("the details of a connection in TCP_INFO and /proc/net/tcp", func() bool { return onConnection(showsSegmentSize) })
	Disconnect   = newAbility("a reset by connect(2) with AF_UNSPEC", func() bool { return onConnection(disconnects) })
)

// Has reports whether this machine has an ability.
func Has(a Ability) bool { return a.probe() }

// Need skips a test unless this machine has the abilities.
func Need(t testing.TB, abilities ...Ability) {
	t.Helper()
	for _, a := range abilities {
		if !Has(a) {
			t.Skip("this kernel or sandbox lacks", a.name)
		}
	}
}

// opened closes a new descriptor, and reports whether there was one.
func opened(fd int, err error) bool {
	if err == nil {
		_ = unix.Close(fd)
	}
	return err == nil
}

func hasField(file, name string) bool {
	text, _ := os.ReadFile("/proc/self/" + file)
	return strings.Contains(string(text), name+":")
}

func hasWaitChannels() bool {
	hasName := func(path string) bool {
		name, _ := os.ReadFile(path)
		return len(name) > len("0")
	}
	for range 20 {
		threads, _ := filepath.Glob("/proc/self/task/*/wchan")
		if slices.ContainsFunc(threads, hasName) {
			return true
		}
		time.Sleep(10 * time.Millisecond) // until a thread sleeps
	}
	return false
}

func hasTTYDevice() bool {
	fd, err := unix.Open("/dev/tty", unix.O_RDWR|unix.O_NOCTTY|unix.O_CLOEXEC, 0)
	return opened(fd, err) || err == unix.ENXIO // this process has no terminal
}

func hasSocketPeers() bool {
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return false
	}
	defer unix.Close(fd)
	nobody, err := unix.GetsockoptUcred(fd, unix.SOL_SOCKET, unix.SO_PEERCRED)
	return err != nil || nobody.Pid == 0
}

func hasSocketDiag() bool {
	return opened(unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.NETLINK_SOCK_DIAG))
}

// onConnection runs a trial on a new TCP connection. Without one, it returns true, so that the test reports the trouble.
func onConnection(trial func(fd uintptr) bool) (ok bool) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return true
	}
	defer listener.Close()
	conn, err := net.DialTCP("tcp", nil, listener.Addr().(*net.TCPAddr))
	if err != nil {
		return true
	}
	defer conn.Close()
	raw, err := conn.SyscallConn()
	if err == nil {
		err = raw.Control(func(fd uintptr) { ok = trial(fd) })
	}
	return ok || err != nil
}

func showsSegmentSize(fd uintptr) bool {
	info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO)
	return err == nil && info.Snd_mss > 0
}

func disconnects(fd uintptr) bool {
	nowhere := unix.RawSockaddr{Family: unix.AF_UNSPEC}
	_, _, errno := unix.Syscall(unix.SYS_CONNECT, fd, uintptr(unsafe.Pointer(&nowhere)), unsafe.Sizeof(nowhere))
	return errno == 0
}
