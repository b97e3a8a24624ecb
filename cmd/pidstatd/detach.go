package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"log/syslog"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"strings"
	"syscall"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/settings/getopt"
	"github.com/lockerd/lockerd/pidprobe"
)

// pidstatd cannot go into the background with a plain fork(2): the child would lack the other threads
// of the Go runtime. So pidstatd starts this program again as the background process. That process
// inherits the socket, and a pipe on which it reports that it is ready.
const (
	detachedEnv = "PIDSTATD_DETACHED"
	socketFD    = 3
	readyFD     = 4
)

// detach starts the background process, and waits until it serves.
func detach(conn *net.UDPConn, args []string) error {
	socket, err := conn.File()
	if err != nil {
		return err
	}
	defer socket.Close()
	ready, tell, err := os.Pipe()
	if err != nil {
		return err
	}
	defer ready.Close()
	defer tell.Close()
	cmd := exec.Command("/proc/self/exe", args...)
	cmd.Args[0] = os.Args[0]
	cmd.Env = append(os.Environ(), detachedEnv+"=1")
	cmd.Dir = "/"
	cmd.ExtraFiles = []*os.File{socket, tell}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	// The daemon must not inherit other descriptors. If one of them is a pipe, its reader would
	// wait until the daemon ends.
	fds, _ := procfs.Self.FDs()
	for _, fd := range fds {
		if fd > 2 {
			syscall.CloseOnExec(fd)
		}
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	tell.Close()
	said, err := io.ReadAll(ready)
	if err != nil {
		return err
	}
	if string(said) != "ready" {
		err := cmd.Wait()
		return fmt.Errorf("%s (%v)", strings.TrimSpace(string(said)), err)
	}
	return cmd.Process.Release()
}

// detached reports whether this is the background process. If so, parent is the pipe to the
// foreground process, which waits for "ready" or an error.
func detached() (parent *os.File, ok bool) {
	if os.Getenv(detachedEnv) == "" {
		return nil, false
	}
	os.Unsetenv(detachedEnv)
	syscall.CloseOnExec(readyFD)
	return os.NewFile(readyFD, "pipe to the foreground"), true
}

// serveDetached is the main function of the background process.
func (o *options) serveDetached(ctx context.Context, parent *os.File) int {
	signal.Ignore(syscall.SIGHUP)
	conn, err := inheritedSocket()
	var s *pidprobe.Server
	if err == nil {
		defer conn.Close()
		s, err = o.newServer(conn)
	}
	if err != nil {
		fmt.Fprintln(parent, err)
		parent.Close()
		return getopt.ExitInternal
	}
	out := io.Discard
	// On a host without syslog, pidstatd serves without a log.
	if w, err := syslog.New(syslog.LOG_DAEMON|syslog.LOG_NOTICE, "pidstatd"); err == nil {
		defer w.Close()
		out = w
	}
	return o.serve(ctx, s, log.New(out, "", 0), func() {
		fmt.Fprint(parent, "ready")
		parent.Close()
	})
}

func inheritedSocket() (*net.UDPConn, error) {
	f := os.NewFile(socketFD, "socket")
	defer f.Close()
	pc, err := net.FilePacketConn(f)
	if err != nil {
		return nil, fmt.Errorf("cannot use the inherited socket: %w", err)
	}
	conn, ok := pc.(*net.UDPConn)
	if !ok {
		return nil, errors.New("cannot use the inherited socket: it is not a UDP socket")
	}
	return conn, nil
}
