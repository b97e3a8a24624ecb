package job

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

const standbyName = "job-standby"

// maxStandby is the largest request to a standby process, in bytes.
const maxStandby = 1 << 20

// Standby is a process that can run one shell command outside the Job. If we ran that command as
// our child, it would count as a process of the Job, and [Job.Lost] would kill it. The standby
// process ends after its command, or when we end without having sent one.
type Standby struct{ socket *os.File }

// StartStandby starts the process. Call it before [Prepare]: see [Detach].
func StartStandby() (*Standby, error) {
	socket, err := Detach(standbyName, "waits for a command")
	if err != nil {
		return nil, err
	}
	return &Standby{socket}, nil
}

// Run runs a command as [RunShell] does, with our standard error as its output.
func (s *Standby) Run(command string, env []string) error {
	defer s.socket.Close()
	err := send(s.socket, []byte(strings.Join(append([]string{command}, env...), "\x00")), os.Stderr)
	if err == nil {
		err = unix.Shutdown(int(s.socket.Fd()), unix.SHUT_WR)
	}
	if err != nil {
		return fmt.Errorf("pass the command to %s: %w", standbyName, err)
	}
	switch answer, _ := io.ReadAll(io.LimitReader(s.socket, maxStandby)); string(answer) {
	case "":
		return errors.New(standbyName + " was killed")
	case "\n":
		return nil
	default:
		return errors.New(strings.TrimSpace(string(answer)))
	}
}

// standbyMain is the main function of the standby process. It answers with the error and a newline,
// or with only a newline if the command succeeds.
func standbyMain(sock int) int {
	unix.CloseOnExec(sock)
	text, out, err := Receive(sock, maxStandby)
	if err != nil || out == nil {
		return 0
	}
	words, answer := strings.Split(string(text), "\x00"), ""
	if err := RunShell(words[0], words[1:], out); err != nil {
		answer = err.Error()
	}
	_, _ = syscall.Write(sock, []byte(answer+"\n")) // fails if the sender has ended
	return 0
}

// RunShell runs a command with /bin/sh, and waits for its end. Each entry of env sets a variable
// (NAME=VALUE) or unsets one (NAME). The command has no input, and both its outputs go to out.
func RunShell(command string, env []string, out *os.File) error {
	sh := exec.Command("/bin/sh", "-c", command)
	sh.Env, sh.Stdout, sh.Stderr = changeEnviron(os.Environ(), env), out, out
	return sh.Run()
}
