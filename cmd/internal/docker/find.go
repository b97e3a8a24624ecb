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

	"github.com/lockerd/lockerd/internal/account"
)

// FindEngine returns the socket that the docker command would use. It refuses an engine on another
// host, because a host that is cut off could not pause its containers there.
func FindEngine() (socket string, err error) {
	host := strings.TrimSpace(os.Getenv("DOCKER_HOST"))
	if host == "" {
		host, err = hostOfContext()
	}
	if err != nil {
		return "", fmt.Errorf("cannot read Docker's context: %w; repair it, or set DOCKER_HOST", err)
	}
	socket, isLocal := strings.CutPrefix(cmp.Or(host, "unix://"), "unix://")
	if !isLocal {
		return "", fmt.Errorf("the engine %q is not at a UNIX socket of this host: run lockersh on the engine's host", host)
	}
	socket = cmp.Or(socket, "/var/run/docker.sock")
	if err := unix.Access(socket, unix.W_OK); err != nil {
		return "", fmt.Errorf("cannot use the engine at %q: %w; check that docker ps works for this user", socket, err)
	}
	return filepath.Abs(socket)
}

// hostOfContext returns "" for the default context.
func hostOfContext() (string, error) {
	dir := cmp.Or(os.Getenv("DOCKER_CONFIG"), filepath.Join(account.Home(), ".docker"))
	config := struct{ CurrentContext string }{os.Getenv("DOCKER_CONTEXT")}
	if config.CurrentContext == "" {
		err := ReadFile(filepath.Join(dir, "config.json"), &config)
		if err != nil && !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, fs.ErrPermission) && !errors.Is(err, io.EOF) {
			return "", err
		}
	}
	if config.CurrentContext == "" || config.CurrentContext == "default" {
		return "", nil
	}
	var context struct {
		Endpoints struct{ Docker struct{ Host string } }
	}
	err := ReadFile(fmt.Sprintf("%s/contexts/meta/%x/meta.json", dir, sha256.Sum256([]byte(config.CurrentContext))), &context)
	return context.Endpoints.Docker.Host, err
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
