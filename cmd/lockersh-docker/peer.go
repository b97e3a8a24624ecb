package main

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/lockerd/lockerd/cmd/internal/docker"
	"github.com/lockerd/lockerd/cmd/internal/handoff"
	"github.com/lockerd/lockerd/internal/host/procfs"
)

// upHeader adds the [upMode] of a client to its requests. So it also reaches the relay of an outer job, whose peer is this relay.
const upHeader = "Lockersh-Compose-Up"

// upModeOf judges a client by its arguments.
func upModeOf(args []string) upMode {
	switch {
	case !handoff.IsUp(args):
		return ""
	case handoff.ActionOf(args) == docker.ComposeUp:
		return attachedUp
	}
	return detachedUp
}

// checkPeer returns an error if a client would use another engine without the relay. The job's
// DOCKER_HOST hides each context that its script chooses.
//
// The relay reads the context of each client from its environment, its option --config and its configuration. If it may
// not read the client's environment, as below sg, it uses the job's. If the user has set DOCKER_HOST, Docker ignores
// contexts, and so does the relay.
func (r *relay) checkPeer(pid int) error {
	if r.setup.Chosen == "" {
		return nil
	}
	dir := procfs.Of(pid)
	host, err := dir.Getenv("DOCKER_HOST")
	switch {
	case err != nil: // our own environment is that of the job's start
		dir = procfs.Self
	case host != r.setup.Host(): // it has named our socket itself
		return nil
	}
	if dir != procfs.Self && dir.Argv0() == relayName { // an inner job's relay checks its own clients
		return nil
	}
	getenv := func(name string) string {
		value, _ := dir.Getenv(name)
		return value
	}
	config := cmp.Or(configOption(dir.Args()), docker.ConfigDir(getenv))
	if filepath.IsAbs(config) {
		config = dir.Path("root") + config
	} else {
		config = dir.Path("cwd/") + config
	}
	name, host, err := docker.Context(config, getenv)
	if err != nil {
		return fmt.Errorf("cannot read the Docker context of this command: %w", err)
	}
	socket, isLocal := docker.SocketOf(host)
	if isLocal && (sameFile(socket, r.setup.Chosen) || sameFile(socket, r.setup.JobSocket())) {
		return nil
	}
	return fmt.Errorf("refused, because this command has chosen the context %q, but the job's engine is at %s; "+
		"call docker --context %[1]q, or choose the context before lockersh starts", name, r.setup.Chosen)
}

// configOption returns the value of docker's option --config. Plugins get the options of docker too.
func configOption(args []string) string {
	if len(args) == 0 || !strings.HasPrefix(filepath.Base(args[0]), "docker") {
		return ""
	}
	for i := 1; i < len(args) && strings.HasPrefix(args[i], "-"); i++ {
		name, value, joined := strings.Cut(args[i], "=")
		switch name {
		case "--config", "-l", "--log-level", "--tlscacert", "--tlscert", "--tlskey":
			if !joined && i+1 < len(args) {
				i++
				value = args[i]
			}
		}
		if name == "--config" {
			return value
		}
	}
	return ""
}

func sameFile(a, b string) bool {
	first, firstErr := os.Stat(a)
	second, secondErr := os.Stat(b)
	bothExist := firstErr == nil && secondErr == nil
	return a == b || bothExist && os.SameFile(first, second)
}
