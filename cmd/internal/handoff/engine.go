package handoff

import (
	"cmp"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/lockerd/lockerd/cmd/internal/docker"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/host/procfs"
)

// This file finds out which engine a client uses, and when its work can have begun.

// choosesEngine matches the options that may overrule the environment.
var choosesEngine = pattern(`^(-H|-c|--(host|context|config|connection|url))`)

// socketOf returns the socket of a client's engine, or "" unless its options and environment prove one on this host.
func socketOf(kind Kind, env map[string]string, args []string) string {
	if len(env) == 0 { // we may not read it, as below sudo
		return ""
	}
	env = maps.Clone(env)
	_, rest := verbOf(args)
	for i, word := range args[:len(args)-len(rest)] {
		option, value, isJoined := strings.Cut(word, "=")
		if !isJoined && i+1 < len(args) {
			value = args[i+1]
		}
		switch {
		case option == "-H", option == "--host", option == "--url":
			env["DOCKER_HOST"], env["CONTAINER_HOST"] = value, value
		case kind == Docker && (option == "-c" || option == "--context") && value != "default":
			env["DOCKER_HOST"], env["DOCKER_CONTEXT"] = "", value
		case kind == Docker && option == "--config":
			env["DOCKER_CONFIG"] = value
		case choosesEngine().MatchString(word):
			return ""
		}
	}
	host, err := hostOf(kind, env)
	socket, isLocal := docker.SocketOf(host)
	if err != nil || !isLocal || !filepath.IsAbs(socket) {
		return ""
	}
	return socket
}

// hostOf returns the address of the engine that an environment chooses.
func hostOf(kind Kind, env map[string]string) (host string, err error) {
	getenv := func(name string) string { return env[name] }
	switch {
	case kind == Podman && (env["CONTAINER_HOST"] == "" || env["CONTAINER_CONNECTION"] != ""):
		return "", os.ErrNotExist // we do not read Podman's configuration
	case kind == Podman:
		return env["CONTAINER_HOST"], nil
	case env["DOCKER_HOST"] != "":
		return env["DOCKER_HOST"], nil
	case !filepath.IsAbs(cmp.Or(env["DOCKER_CONFIG"], env["HOME"], "/")):
		return "", os.ErrNotExist
	}
	_, host, err = docker.Context(docker.ConfigDir(getenv), getenv)
	return host, err
}

// sharesMounts reports whether a process has our mount namespace.
func sharesMounts(dir procfs.Dir) bool {
	its, err := dir.Namespace("mnt")
	ours, _ := procfs.Self.Namespace("mnt")
	return err == nil && its == ours
}

// sharesFile reports whether a path means the same file for a process with other mounts, such as a snap.
func sharesFile(dir procfs.Dir, path string) bool {
	path, err := filepath.EvalSymlinks(path) // the kernel would follow an absolute link from our root
	if err != nil {
		return false
	}
	ours, ourErr := os.Stat(path)
	its, err := os.Stat(dir.Path("root") + path)
	return ourErr == nil && err == nil && os.SameFile(ours, its)
}

// requestOf describes an attached client that has started at the tick start, in the job below root.
func requestOf(action docker.Action, socket string, args []string, start uint64, root int) docker.Request {
	if action == docker.Join { // an earlier client of the job has started the container
		first, _ := procfs.Read(root) // after an error, a container of any age counts
		start = first.Start
	}
	_, rest := verbOf(args)
	since := time.Now().Add(time.Duration(start)*procfs.Tick - locker.Clock())
	return docker.Request{Action: action, Socket: socket, Names: docker.NamesIn(rest[1:]), Since: since.UnixMilli(), Tick: start}
}
