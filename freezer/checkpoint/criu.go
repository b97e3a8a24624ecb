package checkpoint

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/criugrant"
)

// CRIUVariable is the environment variable with the path of CRIU. If it is set, no other CRIU
// is tried.
const CRIUVariable = "LOCKERD_CRIU"

// SystemPrefix is the directory for a CRIU that all users share. To install CRIU there, pass
// this directory to scripts/install-criu.
const SystemPrefix = "/usr/local/lib/lockerd/criu"

// The minimum version of CRIU. Older ones cannot dump a socket on Linux 6.17 and later.
const (
	minMajor = 4
	minMinor = 2
)

// CRIU is an installed criu executable.
type CRIU struct {
	Path    string
	Version string
}

// Find looks for CRIU in SystemPrefix, then in lockerd/criu in the user's cache directory, and
// then in PATH. If LOCKERD_CRIU is set, Find tries only the program that it names, and returns
// an error if that program does not work.
//
// For an ordinary user, the CRIU that lockctl allow-checkpoints has granted counts as named by
// LOCKERD_CRIU, if that is not set. If it is granted only to others, the error is [ErrNoRight].
func Find(ctx context.Context) (*CRIU, error) {
	places := []string{filepath.Join(SystemPrefix, "bin/criu")}
	if cache, err := os.UserCacheDir(); err == nil {
		places = append(places, filepath.Join(cache, "lockerd/criu/bin/criu"))
	}
	if path, err := exec.LookPath("criu"); err == nil {
		places = append(places, path)
	}
	named := os.Getenv(CRIUVariable)
	if named != "" {
		places = []string{named}
	} else if granted := criugrant.Launcher(criugrant.Dir); rootless() && unix.Access(granted, unix.F_OK) == nil {
		places = []string{granted}
	}
	last := fmt.Errorf("it is neither in %s nor in PATH", SystemPrefix)
	for _, path := range places {
		c, err := checkVersion(ctx, path)
		switch {
		case err == nil:
			return c, nil
		case errors.Is(err, os.ErrPermission) && len(places) == 1 && checkRight(path) != nil:
			return nil, checkRight(path)
		case named != "":
			last = fmt.Errorf("%s=%s: %w", CRIUVariable, path, err)
		case !errors.Is(err, os.ErrNotExist):
			last = fmt.Errorf("%s: %w", path, err)
		}
	}
	if ctx.Err() != nil {
		return nil, classify(context.Cause(ctx), "find CRIU")
	}
	return nil, fail(Env, syscall.ENOENT, "%w: %w; scripts/install-criu installs one", ErrNoCRIU, last)
}

// queryTimeout is the timeout for asking CRIU for its version or for a feature.
const queryTimeout = 20 * time.Second

// checkVersion runs path with --version, and fails unless it is a CRIU that is new enough.
func checkVersion(ctx context.Context, path string) (*CRIU, error) {
	if _, err := os.Stat(path); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	out, err := exec.CommandContext(ctx, path, "--version").Output()
	if err != nil {
		return nil, fmt.Errorf("ask for its version: %w", err)
	}
	first, _, _ := strings.Cut(string(out), "\n")
	version := strings.TrimSpace(strings.TrimPrefix(first, "Version:"))
	var major, minor int
	if _, err := fmt.Sscanf(version, "%d.%d", &major, &minor); err != nil {
		return nil, fmt.Errorf("it does not print a version of CRIU, but %.40q", first)
	}
	if major < minMajor || major == minMajor && minor < minMinor {
		return nil, fmt.Errorf("it has version %s, but %d.%d or later is needed", version, minMajor, minMinor)
	}
	return &CRIU{Path: path, Version: version}, nil
}

// supports reports whether the kernel has a feature that CRIU can check for, such as
// mem_dirty_track.
func (c *CRIU) supports(ctx context.Context, feature string) bool {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	return exec.CommandContext(ctx, c.Path, append([]string{"check", "--feature", feature}, privilegeArguments()...)...).Run() == nil
}

// usable returns the given CRIU, or finds one, and checks that we have the right to use it.
func usable(ctx context.Context, c *CRIU) (_ *CRIU, err error) {
	if c == nil {
		c, err = Find(ctx)
	}
	switch {
	case errors.Is(err, ErrNoCRIU) && rootless():
		return nil, fmt.Errorf("%w (%w)", checkRight(""), err)
	case err != nil:
		return nil, err
	}
	return c, checkRight(c.Path)
}
