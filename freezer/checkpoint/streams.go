package checkpoint

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"syscall"

	"github.com/checkpoint-restore/go-criu/v8/crit/images/fdinfo"
	pipedata "github.com/checkpoint-restore/go-criu/v8/crit/images/pipe-data"
	"github.com/checkpoint-restore/go-criu/v8/crit/images/regfile"
	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"
)

// If a standard stream of the job was a pipe to an outside process, a restart replaces it in two steps.
// First, the restart edits the images so that the pipe becomes a regular file with an invented name.
// Then it tells CRIU to use one of our descriptors for that file (criu(8), --inherit-fd). The first
// step is needed because CRIU would reopen the descriptor if the images still called it a pipe. For a
// regular file, CRIU uses the descriptor as it is, and keeps its position.

// Stream is a standard stream of the job that was a pipe or FIFO from or to a process which
// was not saved.
type Stream struct {
	FD   int    `json:"fd"`   // 0, 1 or 2
	Pipe uint32 `json:"pipe"` // its id in the images: the low 32 bits of the inode number
}

// errStreams says that a job needs a new standard stream, because the old one was a pipe.
var errStreams = errors.New("was a pipe from or to another process")

// name is the name of the file that replaces the pipe in the images.
func (s Stream) name() string { return fmt.Sprintf("/lockerd-stream-%d", s.FD) }

// inherited is a descriptor that CRIU gives to the job.
type inherited struct {
	file *os.File
	name string // for --inherit-fd: Stream.name without the leading slash
	ours bool   // to be closed when the job is restored
}

// reconnect replaces the job's lost streams with those of the plan.
func (p *Plan) reconnect(private *privateDir, m *Manifest) (all []inherited, err error) {
	defer func() {
		if err != nil {
			closeStreams(all)
		}
	}()
	for _, s := range m.Streams {
		if s.FD < 0 || s.FD >= len(streamNames) {
			return all, damaged(manifestName, fmt.Sprintf("it has an invalid stream %d", s.FD))
		}
		if p.Streams[s.FD] == nil {
			return all, fail(Env, syscall.EPIPE, "%s of the job %w: restart it with cr_restart FILE, which replaces the pipe by its own stream", streamNames[s.FD], errStreams)
		}
		if err := replacePipe(private.images(), s.Pipe, s.name(), 0); err != nil {
			return all, err
		}
		in := inherited{file: p.Streams[s.FD], name: s.name()[1:]}
		if s.FD == 0 {
			unread, err := unreadInput(private.images(), s.Pipe)
			if err != nil {
				return all, err
			}
			if len(unread) > 0 {
				if in.file, err = startInput(private.images(), unread, in.file); err != nil {
					return all, err
				}
				in.ours = true
			}
		}
		all = append(all, in)
	}
	return all, nil
}

func closeStreams(all []inherited) {
	for _, s := range all {
		if s.ours {
			_ = s.file.Close()
		}
	}
}

// replacePipe replaces a pipe in the images by a file, which gets the pipe's flags and the given ones.
func replacePipe(dir string, id uint32, name string, flags uint32) error {
	files, err := readFiles(dir)
	if err != nil {
		return err
	}
	// A FIFO's path and flags are in a separate entry, whose id is the FIFO's RegfId.
	paths := make(map[uint32]*regfile.RegFileEntry) // by id
	for _, e := range files {
		paths[e.GetId()] = e.GetReg()
	}
	replaced := make(map[uint32]bool)
	err = editImage(filepath.Join(dir, "files.img"), func(e *fdinfo.FileEntry) bool {
		file := &regfile.RegFileEntry{Id: e.Id, Pos: proto.Uint64(0), Name: proto.String(name)}
		switch pipe, fifo := e.GetPipe(), e.GetFifo(); {
		case pipe != nil && pipe.GetPipeId() == id:
			file.Flags, file.Fown = pipe.Flags, pipe.Fown
		case fifo != nil && fifo.GetPipeId() == id && paths[fifo.GetRegfId()] != nil:
			file.Flags, file.Fown = paths[fifo.GetRegfId()].Flags, paths[fifo.GetRegfId()].Fown
		default:
			return false
		}
		file.Flags = proto.Uint32(file.GetFlags() | flags)
		e.Pipe, e.Fifo, e.Reg, e.Type = nil, nil, file, fdinfo.FdTypes_REG.Enum()
		replaced[e.GetId()] = true
		return true
	})
	if err != nil {
		return err
	}
	users, err := filepath.Glob(filepath.Join(dir, "fdinfo-*.img"))
	for _, path := range users {
		err = errors.Join(err, editImage(path, func(e *fdinfo.FdinfoEntry) bool {
			if replaced[e.GetId()] {
				e.Type = fdinfo.FdTypes_REG.Enum()
			}
			return replaced[e.GetId()]
		}))
	}
	return err
}

// unreadInput returns the data in a pipe that the job had not read yet.
func unreadInput(images string, pipe uint32) ([]byte, error) {
	for _, name := range []string{"pipes-data.img", "fifo-data.img"} {
		data, err := os.ReadFile(filepath.Join(images, name))
		if errors.Is(err, os.ErrNotExist) {
			continue
		}
		if err != nil {
			return nil, err
		}
		unread, err := pipeData(data, pipe)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", name, err)
		}
		if len(unread) > 0 {
			return unread, nil
		}
	}
	return nil, nil
}

// pipeData returns the buffered contents of a pipe from the image data. In this kind of image, each
// protobuf message is followed by the raw bytes of the pipe that it describes.
func pipeData(data []byte, pipe uint32) ([]byte, error) {
	if len(data) < 8 {
		return nil, errImage
	}
	for rest := data[8:]; len(rest) > 0; {
		message, after, ok := cutMessage(rest)
		if !ok {
			return nil, errImage
		}
		e := &pipedata.PipeDataEntry{}
		if err := proto.Unmarshal(message, e); err != nil {
			return nil, fmt.Errorf("%w: %w", errImage, err)
		}
		if uint64(e.GetBytes()) > uint64(len(after)) {
			return nil, errImage
		}
		if e.GetPipeId() == pipe {
			return bytes.Clone(after[:e.GetBytes()]), nil
		}
		rest = after[e.GetBytes():]
	}
	return nil, nil
}

// startInput returns the read end of a new pipe, for the job's standard input. A helper process
// feeds the pipe: first with unread, then from input. Unlike a goroutine, the helper keeps feeding
// the job if we are killed.
func startInput(images string, unread []byte, input *os.File) (*os.File, error) {
	f, err := os.CreateTemp(images, "unread-*")
	if err != nil {
		return nil, err
	}
	defer f.Close()
	if _, err := f.WriteAt(unread, 0); err != nil { // the process reads it from the start
		return nil, err
	}
	r, w, err := os.Pipe()
	if err != nil {
		return nil, fmt.Errorf("make a pipe for the job's input: %w", err)
	}
	defer w.Close()
	cmd := exec.Command("/proc/self/exe")
	cmd.Args = []string{inputName}
	cmd.Stdin, cmd.Stdout = input, w
	cmd.ExtraFiles = []*os.File{f}
	if err := cmd.Start(); err != nil {
		_ = r.Close()
		return nil, fmt.Errorf("start a process for the job's input: %w", err)
	}
	go func() { _ = cmd.Wait() }() // it ends when the input ends, or when the last reader has gone
	return r, nil
}

// inputMain is the main function of the process that startInput starts.
func inputMain() int {
	// A signal that is sent to the job's whole process group must not end this helper. The job may
	// catch the signal and live on, and then it still needs its input.
	signal.Ignore(syscall.SIGHUP, syscall.SIGINT, syscall.SIGQUIT, syscall.SIGTERM, syscall.SIGUSR1, syscall.SIGUSR2, syscall.SIGPIPE)
	if _, err := io.Copy(os.Stdout, os.NewFile(3, "unread")); err != nil {
		return 1
	}
	buf := make([]byte, 64<<10)
	// Even if no events are asked for, poll(2) reports that a pipe has no reader any more.
	fds := []unix.PollFd{{Fd: 0, Events: unix.POLLIN}, {Fd: 1}}
	for {
		_, err := unix.Poll(fds, -1)
		if err == unix.EINTR {
			continue
		}
		if err != nil || fds[1].Revents != 0 {
			return 0
		}
		n, err := unix.Read(0, buf)
		if err == unix.EINTR || err == unix.EAGAIN {
			continue
		}
		if err != nil || n == 0 {
			return 0
		}
		if _, err := os.Stdout.Write(buf[:n]); err != nil {
			return 0
		}
	}
}
