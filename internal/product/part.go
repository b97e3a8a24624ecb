package product

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
)

// FindPart returns the path of a program that lockersh starts. It looks beside the running program
// first, where the same release is, and then in PATH.
func FindPart(name string) (string, error) {
	own, err := os.Executable()
	if err != nil {
		return "", fmt.Errorf("find the directory of lockersh: %w", err)
	}
	path, err := exec.LookPath(filepath.Join(filepath.Dir(own), name))
	if errors.Is(err, os.ErrNotExist) {
		path, err = exec.LookPath(name)
	}
	if err != nil {
		return "", fmt.Errorf("%w: install %s beside lockersh", err, name)
	}
	return path, nil
}
