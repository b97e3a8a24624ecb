package warning

import (
	"slices"
	"strings"
)

// A holder with files on network file systems names them in a caveat, so that its node can sync them after a
// kill. Programs decide by these words, so they must never change.
const (
	filesText = " keep the lock after a kill (file system "
	maxPath   = 200 // leaves room for the devices in a warning
)

// UnknownDevice stands for a file system that the holder cannot name.
const UnknownDevice = "?"

// Files returns that caveat. The devices have the form MAJOR:MINOR of proc_pid_mountinfo(5). Unlike a path, a device
// means the same in all mount namespaces of a host. The path is only for people.
func Files(path string, devices []string) string {
	if len(path) > maxPath {
		path = strings.ToValidUTF8(path[:maxPath], "") + "..."
	}
	return LateWritesText + path + filesText + strings.Join(devices, " ") + ")"
}

// DevicesOf reports whether a warning ends with the caveat of [Files], and returns its devices. It returns none
// unless it has them all.
func DevicesOf(text string) (devices []string, hasFiles bool) {
	i := strings.LastIndex(text, filesText)
	if i < 0 {
		return nil, false
	}
	list, complete := strings.CutSuffix(text[i+len(filesText):], ")")
	devices = strings.Split(list, " ")
	if !complete || slices.ContainsFunc(devices, isMalformed) {
		return nil, true
	}
	return devices, true
}

func isMalformed(device string) bool {
	major, minor, _ := strings.Cut(device, ":")
	return major == "" || minor == "" || strings.Trim(major+minor, "0123456789") != ""
}
