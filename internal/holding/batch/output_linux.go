package batch

import "golang.org/x/sys/unix"

// appendOnce overwrites nothing that a job has added since our seek, if the file supports RWF_APPEND (pwritev2(2)).
func appendOnce(fd int, text []byte) (int, error) {
	const ownOffset = -1
	n, err := unix.Pwritev2(fd, [][]byte{text}, ownOffset, unix.RWF_APPEND)
	if err == unix.EOPNOTSUPP || err == unix.ENOSYS || err == unix.EPERM { // EPERM may come from seccomp
		return unix.Write(fd, text)
	}
	return n, err
}
