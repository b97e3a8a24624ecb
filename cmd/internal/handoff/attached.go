package handoff

import (
	"path/filepath"
	"slices"
	"strings"
)

// This file reads the command lines of Docker, Compose and Podman.

// Attachment says how a client is tied to work in a container.
type Attachment int

const (
	// Detached is a client whose end leaves no work of the job behind, as with build, pull or run -d.
	Detached Attachment = iota
	// Forwarding is a client that passes a signal on, and exits when its container has ended.
	Forwarding
	// Watching is a client that exits at a signal, and leaves the work running.
	Watching
)

const (
	// dockerOptions are the options before the verb of Docker or Compose that have a value.
	dockerOptions = "-H --host -c --context --config -l --log-level --tlscacert --tlscert --tlskey " +
		"-f --file -p --project-name --project-directory --profile --env-file --ansi --parallel --progress"
	// engineOptions adds those of Podman.
	engineOptions = dockerOptions + " --url --connection " + podmanOptions
	// runOptions are the usual options of run and exec that have a value. Any other value is taken for the image. That
	// hides a later -d, so the client then counts as attached.
	runOptions = "-e --env --env-file -v --volume --mount -p --publish -w --workdir -u --user -l --label -h --hostname -m --memory " +
		"--name --network --net --restart --entrypoint --platform --pull --cpus --gpus --device --add-host --cap-add --log-driver --log-opt"
)

// verbOf returns the verb of a client, and the words from the verb on. An interpreter may precede the program's name.
func verbOf(args []string) (verb string, rest []string) {
	for i := 1; i < len(args); i++ {
		switch word := args[i]; {
		case slices.Contains(strings.Fields(engineOptions), word):
			i++
		case strings.HasPrefix(word, "-"), word == "container", word == "compose", IsDocker(word):
		default:
			return word, args[i:]
		}
	}
	return "", nil
}

// IsDocker reports whether a path or a name is that of Docker's client, or of Compose.
func IsDocker(program string) bool { return kinds[filepath.Base(program)] == Docker }

// isExec reports whether a client of Docker runs a command in an existing container.
func isExec(args []string) bool {
	verb, _ := verbOf(args)
	return verb == "exec"
}

// AttachmentOf judges a client of Docker, Compose or Podman by its arguments.
func AttachmentOf(args []string) Attachment {
	verb, rest := verbOf(args)
	options := rest
	if verb == "run" || verb == "exec" { // the words after the image belong to its command
		options = leadingOptions(rest, 0, runOptions)
	}
	// has looks for a switch by its letter, as in -dit, or by a long name.
	has := func(letters string, long ...string) bool {
		return slices.ContainsFunc(options, func(word string) bool {
			group, isOption := strings.CutPrefix(word, "-")
			isGroup := isOption && strings.Trim(group, "adiPqtT") == ""
			return isGroup && strings.ContainsAny(group, letters) || slices.Contains(long, strings.TrimSuffix(word, "=true"))
		})
	}
	switch {
	case has("d", "--detach", "--wait", "--no-start"):
		return Detached
	case verb == "exec", verb == "wait", verb == "attach", has("", "--sig-proxy=false"):
		return Watching
	case verb == "run", verb == "up", verb == "start" && has("ai", "--attach", "--interactive"):
		return Forwarding
	}
	return Detached
}
