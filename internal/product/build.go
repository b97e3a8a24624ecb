package product

import (
	"crypto/sha256"
	"fmt"
	"io"
	"os"
	"regexp"
	"runtime"
	"runtime/debug"
	"strings"
)

// Build is [Version], with enough build metadata to tell two builds apart. That is the commit, or else
// a digest of the running program.
func Build() string {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		info = new(debug.BuildInfo)
	}
	return buildOf(Version, info, ownDigest)
}

func buildOf(version string, info *debug.BuildInfo, digest func() string) string {
	settings := make(map[string]string)
	for _, s := range info.Settings {
		settings[s.Key] = s.Value
	}
	module, commit, clean := info.Main.Version, settings["vcs.revision"], settings["vcs.modified"] != "true"
	var metadata string
	switch {
	case clean && strings.HasPrefix(module, "v") && fromModule(module) == version: // it names a tag or a commit
	case clean && commit != "":
		metadata = fmt.Sprintf("%.12s", commit)
	default:
		metadata = digest()
	}
	switch {
	case metadata == "":
		return version
	case strings.Contains(version, "+"):
		return version + "." + metadata
	}
	return version + "+" + metadata
}

// programHead is the length of the part of a program that has Go's build id, which is a hash of all its contents.
const programHead = 32 << 10

// ownDigest returns SYSTEM-PROCESSOR.DIGEST, or "" if the program cannot be read.
func ownDigest() string {
	path, err := os.Executable()
	if err != nil {
		return ""
	}
	f, err := os.Open(path)
	if err != nil {
		return ""
	}
	defer func() { _ = f.Close() }()
	sum := sha256.New()
	_, err = io.CopyN(sum, f, programHead)
	if err != nil {
		return ""
	}
	return fmt.Sprintf("%s-%s.%.4x", runtime.GOOS, runtime.GOARCH, sum.Sum(nil))
}

// Differ reports whether two results of [Build] are known to be of different builds. Digests of programs
// for different platforms prove nothing, because the same sources give different digests.
func Differ(a, b string) bool {
	if a == b {
		return false
	}
	withDigest := regexp.MustCompile(`^(.*[+.])(\w+-\w+)\.[0-9a-f]{8}$`)
	x, y := withDigest.FindStringSubmatch(a), withDigest.FindStringSubmatch(b)
	return x == nil || y == nil || x[1] != y[1] || x[2] == y[2]
}
