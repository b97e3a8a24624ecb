// Package product defines the version that all programs of lockerd share.
package product

import (
	"runtime/debug"
	"strings"
)

// release is the version of a build that knows of no tag.
const release = "1.0.0"

// Version is a semantic version without the leading v. The linker may set it, as the Makefile does
// for packages and archives. Otherwise it comes from Go's build information.
var Version string

func init() {
	if Version != "" {
		return
	}
	Version = release
	if info, ok := debug.ReadBuildInfo(); ok {
		Version = fromModule(info.Main.Version)
	}
}

// fromModule turns the version of the main module into the version of the programs.
func fromModule(version string) string {
	// Before the first tag, Go names a commit v0.0.0-TIME-COMMIT. The line protocol reports only the
	// first two numbers, which would be 0.0.
	if rest, untagged := strings.CutPrefix(version, "v0.0.0-"); untagged {
		_, commit, _ := strings.Cut(rest, "-")
		return release + "+" + strings.ReplaceAll(commit, "+", ".")
	}
	if number, known := strings.CutPrefix(version, "v"); known {
		return number
	}
	return release
}
