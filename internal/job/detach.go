package job

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/reexec"
)

// Detach starts this program again, with name as argv[0], in its own session. The new process is an
// orphan, and not our child. Of our descriptors, it inherits only one end of a socket, and the
// number of that descriptor is its first argument. Detach returns the other end.
//
// Call Detach before [Prepare]. Prepare makes us a subreaper, so we would adopt any later orphan.
func Detach(name string, args ...string) (*os.File, error) { return detachWith(name, args) }

// detachWith gives the new process further descriptors, which follow that of the socket.
func detachWith(name string, args []string, files ...uintptr) (*os.File, error) {
	ours, sock, err := socketPair()
	if err != nil {
		return nil, err
	}
	argv := append([]string{name, strconv.Itoa(reexec.FirstFile)}, args...)
	err = reexec.Detach(reexec.Helper{Argv: argv, Env: os.Environ(), Files: append([]uintptr{uintptr(sock)}, files...)})
	_ = unix.Close(sock)
	if err != nil {
		_ = ours.Close()
		return nil, fmt.Errorf("start %s: %w", name, err)
	}
	return ours, nil
}

// reap waits for the end of a child.
func reap(pid int) (status syscall.WaitStatus, err error) {
	for {
		_, err = syscall.Wait4(pid, &status, 0, nil)
		if err != syscall.EINTR {
			return status, err
		}
	}
}

// ackTime is how long [Send] waits for the other process to call [Acknowledge].
const ackTime = 10 * time.Second

// Send writes text to the socket that [Detach] returned. Then it waits until the other process
// calls [Acknowledge], and closes the socket. If file is not nil and text is not empty, Send
// passes the file to the other process too.
func Send(socket *os.File, text []byte, file *os.File) error {
	defer socket.Close()
	err := send(socket, text, file)
	if err != nil {
		return err
	}
	fd := int(socket.Fd())
	err = unix.Shutdown(fd, unix.SHUT_WR)
	if err != nil {
		return err
	}
	_ = unix.SetNonblock(fd, false) // for the timeout below
	timeout := unix.NsecToTimeval(ackTime.Nanoseconds())
	err = unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &timeout)
	if err != nil {
		return err
	}
	for {
		n, err := unix.Read(fd, make([]byte, 1))
		switch {
		case err == unix.EINTR:
		case err == unix.EAGAIN:
			return fmt.Errorf("the process has not answered within %v", ackTime)
		case err != nil:
			return err
		case n == 0:
			return errors.New("the process has ended")
		default:
			return nil
		}
	}
}

// send writes text to a socket. If file is not nil, its descriptor is sent with the first byte
// (SCM_RIGHTS).
func send(socket *os.File, text []byte, file *os.File) error {
	if file != nil && len(text) > 0 {
		err := sendFile(socket, text[:1], file)
		if err != nil {
			return err
		}
		text = text[1:]
	}
	_, err := socket.Write(text)
	return err
}

// sendFile avoids [os.File.Fd], after which a wait for the file would block a thread.
func sendFile(socket *os.File, text []byte, file *os.File) (err error) {
	to, socketErr := socket.SyscallConn()
	sent, fileErr := file.SyscallConn()
	if socketErr != nil || fileErr != nil {
		return os.ErrInvalid
	}
	fileErr = sent.Control(func(fd uintptr) {
		socketErr = to.Write(func(socket uintptr) bool {
			err = unix.Sendmsg(int(socket), text, unix.UnixRights(int(fd)), nil, unix.MSG_NOSIGNAL)
			return err != unix.EAGAIN
		})
	})
	return cmp.Or(fileErr, socketErr, err)
}

// Acknowledge tells [Send] that this process has taken over what it received, and closes the
// socket.
func Acknowledge(socket int) {
	_, _ = unix.Write(socket, []byte{0}) // fails if the sender was killed, which does not matter
	_ = unix.Close(socket)
}

// Receive reads the text and the file that [Send] has sent. It fails if the text is longer than
// limit bytes.
func Receive(socket, limit int) (text []byte, file *os.File, err error) {
	buf := make([]byte, 64<<10)
	for len(text) <= limit {
		n, fd, err := receive(socket, buf)
		if err != nil {
			return nil, file, err
		}
		if fd >= 0 {
			file = os.NewFile(uintptr(fd), "received")
		}
		if n == 0 {
			return text, file, nil
		}
		text = append(text, buf[:n]...)
	}
	return nil, file, fmt.Errorf("the received text is longer than %d bytes", limit)
}

// receive reads once from a socket. fd is the descriptor that came with the data, or -1.
func receive(socket int, buf []byte) (n, fd int, err error) {
	oob := make([]byte, unix.CmsgSpace(4))
	for {
		n, oobn, _, _, err := unix.Recvmsg(socket, buf, oob, receiveFlags)
		if err == unix.EINTR {
			continue
		}
		if err != nil {
			return 0, -1, err
		}
		if messages, _ := unix.ParseSocketControlMessage(oob[:oobn]); len(messages) == 1 {
			if fds, _ := unix.ParseUnixRights(&messages[0]); len(fds) == 1 {
				return n, fds[0], nil
			}
		}
		return n, -1, nil
	}
}
