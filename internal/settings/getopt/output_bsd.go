//go:build darwin || freebsd

package getopt

// isOtherFile always returns false. Only the Linux version can tell whether two descriptors refer to
// different open files. On macOS and FreeBSD, [Output.IsClosed] therefore cannot detect that the
// program was started without standard output. The output then goes to the null device, without an
// error.
func isOtherFile(int, uintptr, uintptr) bool { return false }
