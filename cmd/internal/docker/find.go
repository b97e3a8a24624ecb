package docker

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/account"
)

const (
	defaultContext = "default"
	defaultSocket  = "/var/run/docker.sock"
)

// Engine is the engine that the docker command would use.
type Engine struct {
	Socket    string
	Endpoint  string // what buildx calls it: the name of its context, or else its address
	ByContext bool   // DOCKER_HOST is not set, so a script can choose another context
}

// findEngine refuses an engine on another host, because a host that is cut off could not pause its
// containers there.
func findEngine() (e Engine, err error) {
	host, context := strings.TrimSpace(os.Getenv("DOCKER_HOST")), defaultContext
	e.ByContext = host == ""
	if e.ByContext {
		context, host, err = Context(ConfigDir(os.Getenv), os.Getenv)
	}
	if err != nil {
		return e, fmt.Errorf("cannot read Docker's context: %w; repair it, or set DOCKER_HOST", err)
	}
	socket, isLocal := SocketOf(host)
	if !isLocal {
		return e, fmt.Errorf("the engine %q is not at a UNIX socket of this host: run lockersh on the engine's host", host)
	}
	err = unix.Access(socket, unix.W_OK)
	if err != nil {
		return e, fmt.Errorf("cannot use the engine at %q: %w; check that docker ps works for this user", socket, err)
	}
	e.Endpoint = context
	if context == defaultContext {
		e.Endpoint = "unix://" + socket
	}
	e.Socket, err = filepath.Abs(socket)
	return e, err
}

// SocketOf returns the path in the address of an engine. The empty address means the usual socket.
func SocketOf(host string) (socket string, isLocal bool) {
	socket, isLocal = strings.CutPrefix(cmp.Or(host, "unix://"), "unix://")
	return cmp.Or(socket, defaultSocket), isLocal
}

// ConfigDir returns the directory in which a Docker client with this environment has its configuration.
func ConfigDir(getenv func(string) string) string {
	if dir := getenv("DOCKER_CONFIG"); dir != "" {
		return dir
	}
	return filepath.Join(cmp.Or(getenv("HOME"), account.Home()), ".docker")
}

// Context returns the context that a Docker client without DOCKER_HOST would use, and the address of
// its engine. That address is empty for the default context.
func Context(configDir string, getenv func(string) string) (name, host string, err error) {
	config := struct{ CurrentContext string }{getenv("DOCKER_CONTEXT")}
	if config.CurrentContext == "" {
		err := ReadFile(configDir+"/config.json", &config)
		if err != nil && !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, fs.ErrPermission) && !errors.Is(err, io.EOF) {
			return "", "", err
		}
	}
	name = cmp.Or(config.CurrentContext, defaultContext)
	if name == defaultContext {
		return name, "", nil
	}
	var context struct {
		Endpoints struct{ Docker struct{ Host string } }
	}
	err = ReadFile(fmt.Sprintf("%s/contexts/meta/%x/meta.json", configDir, sha256.Sum256([]byte(name))), &context)
	return name, context.Endpoints.Docker.Host, err
}

// ReadFile is [Decode] for a file.
func ReadFile(path string, value any) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	err = Decode(f, value)
	if err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	return nil
}
