package workload

import (
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// RelayCommand is the subcommand that runs Relay.
const RelayCommand = "relay"

// connected is the byte that a relay writes when it has a connection. Before that, no request
// can have reached the node.
const connected = '+'

// Relay connects its input and output to a UNIX socket, until either side ends.
//
// A node never freezes a process that is connected to its admin socket, or any descendant of that
// process. All processes of a run are descendants of the harness. If the harness connected
// directly, no process could be frozen, so it connects through a Relay process.
func Relay(args []string, in io.Reader, out io.Writer) error {
	if len(args) != 1 {
		return fmt.Errorf("want the path of a socket as the only argument, got %q", args)
	}
	conn, err := net.Dial("unix", args[0])
	if err != nil {
		return err
	}
	if _, err := out.Write([]byte{connected}); err != nil {
		return err
	}
	ended := make(chan struct{}, 2)
	go func() {
		_, _ = io.Copy(conn, in) // an error means that a side has ended
		ended <- struct{}{}
	}()
	go func() {
		_, _ = io.Copy(out, conn)
		ended <- struct{}{}
	}()
	<-ended
	return nil
}

// relayConn is a connection through a Relay process. Close also kills the process.
type relayConn struct {
	net.Conn
	end func()
}

func (c *relayConn) Close() error {
	c.end()
	return c.Conn.Close()
}

// DialRelay connects to a UNIX socket through a new Relay process.
func DialRelay(socket string) (net.Conn, error) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("start a relay: %w", err)
	}
	ours, theirs := os.NewFile(uintptr(pair[0]), "relay"), os.NewFile(uintptr(pair[1]), "relay")
	defer ours.Close()
	cmd := exec.Command("/proc/self/exe", RelayCommand, socket)
	cmd.Stdin, cmd.Stdout = theirs, theirs
	err = cmd.Start()
	_ = theirs.Close() // now a read from ours ends as soon as the relay exits
	if err != nil {
		return nil, fmt.Errorf("start a relay: %w", err)
	}
	end := sync.OnceFunc(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait() // it was killed, or had ended
	})
	conn, err := net.FileConn(ours)
	if err != nil {
		end()
		return nil, fmt.Errorf("start a relay: %w", err)
	}
	c := &relayConn{conn, end}
	var said [1]byte
	err = conn.SetReadDeadline(time.Now().Add(connectTimeout))
	if err == nil {
		_, err = conn.Read(said[:])
	}
	if err == nil {
		err = conn.SetReadDeadline(time.Time{})
	}
	if err == nil && said[0] != connected {
		err = fmt.Errorf("the relay answered with byte %d", said[0])
	}
	if err != nil {
		_ = c.Close()
		return nil, fmt.Errorf("%w: no connection: %w", errNotAccepted, err)
	}
	return c, nil
}
