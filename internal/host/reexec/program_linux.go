package reexec

import (
	"errors"
	"fmt"
	"os"

	"github.com/lockerd/lockerd/internal/host/procfs"
)

// Program is the path by which this program starts itself again. It works even if the file has been replaced.
const Program = "/proc/self/exe"

// Check says why [Program] cannot be started, or returns nil.
func Check() error {
	_, err := os.Stat(Program)
	if err != nil {
		return fmt.Errorf("/proc is not mounted: %w", errors.ErrUnsupported)
	}
	return nil
}

// descriptors returns at least our open descriptors.
func descriptors(int) ([]int, error) { return procfs.Self.FDs() }
