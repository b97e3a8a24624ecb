package checkpoint

import (
	"os"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/procfs"
)

// Under lockersh --log, the job writes to a pipe, which a copier appends to the file. The checkpoint names
// that file instead of the pipe. So the restarted job appends to it, and needs no copier.

// findLog returns the file to which a copier appends the pipe, or "".
func (p *outerPipe) findLog() string {
	if !p.write || p.both {
		return ""
	}
	for _, peer := range p.peers {
		if dir := procfs.Of(peer); dir.Name() == procfs.CopierName {
			return writtenFile(dir)
		}
	}
	return ""
}

// writtenFile returns the path of a regular file that a process writes, or "". Any process can take the
// copier's name, so a file that it only reads does not count.
func writtenFile(dir procfs.Dir) string {
	files, _ := dir.OpenFiles() // none if the process has ended
	for fd, path := range files {
		link, err := os.Lstat(dir.FDPath(fd))
		if err != nil || link.Mode()&unix.S_IWUSR == 0 {
			continue
		}
		open, err := os.Stat(dir.FDPath(fd))
		if err != nil || !open.Mode().IsRegular() {
			continue
		}
		named, err := os.Stat(path) // the file may have been removed
		if err == nil && os.SameFile(open, named) {
			return path
		}
	}
	return ""
}

// replaceLogPipes puts the logs into the images, in the place of their pipes.
func replaceLogPipes(images string, pipes []*outerPipe) error {
	for _, p := range pipes {
		if p.log == "" {
			continue
		}
		err := replacePipe(images, uint32(p.ino), p.log, unix.O_APPEND)
		if err != nil {
			return err
		}
	}
	return nil
}
