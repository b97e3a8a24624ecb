//go:build darwin || freebsd

package getopt

// isOtherFile returns false, which means that the descriptors cannot be compared. On these systems,
// [Output.IsClosed] therefore cannot detect that the program was started without standard output.
// The output then goes to the null device, without an error.
func isOtherFile(int, uintptr, uintptr) bool { return false }
