package outer

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/lockerd/lockerd/transport"
)

// A job that has continued from a checkpoint still has its first hold in [Variable]. So its lockersh writes
// the current value to a file beside the fence file. The file begins with the first hold's fence: a daemon
// that an earlier job of the same lock has left behind must not take the hold for its own.

const (
	fenceVariable = "LOCKERSH_FENCE_FILE"
	maxRenewal    = 64 << 10 // bytes
)

// File returns the path of that file.
func File(fencePath string) string {
	return strings.TrimSuffix(fencePath, filepath.Ext(fencePath)) + ".holds"
}

// Renewal returns the contents of that file.
func Renewal(firstFence uint64, value string) []byte {
	return fmt.Appendf(nil, "%d %s", firstFence, value)
}

// Current is like [Parse], but replaces the holds that a continued job has had with those that it has now.
func Current(value string) []Hold {
	list, fencePath := Parse(value), os.Getenv(fenceVariable)
	if fencePath == "" {
		return list
	}
	f, err := os.OpenFile(File(fencePath), os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err != nil { // the job has not continued
		return list
	}
	defer f.Close()
	text, _ := io.ReadAll(io.LimitReader(f, maxRenewal)) // the cluster confirms a hold before it is used
	first, now, _ := strings.Cut(string(text), " ")
	i := slices.IndexFunc(list, func(h Hold) bool { return h.Saved && strconv.FormatUint(h.Fence, 10) == first })
	if i < 0 {
		return list
	}
	list = append(Parse(now), list[i+1:]...)
	return list[max(0, len(list)-transport.MaxInside):]
}
