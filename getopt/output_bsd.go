//go:build darwin || freebsd

package getopt

// otherFile returns false, which means that the descriptors cannot be compared. So output to a
// closed standard output is dropped without an error.
func otherFile(int, uintptr, uintptr) bool { return false }
