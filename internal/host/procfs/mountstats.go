package procfs

import (
	"fmt"
	"strconv"
	"strings"
)

// FailedNFSWrites counts the calls WRITE and COMMIT that have failed, for each mount point of NFS. Before Linux 5.3,
// the map is empty. It never asks a server.
func (d Dir) FailedNFSWrites() (map[string]uint64, error) {
	text, err := d.read("mountstats", maxMounts+1)
	if err == nil && len(text) > maxMounts {
		err = fmt.Errorf("more than %d bytes", maxMounts)
	}
	if err != nil {
		return nil, fmt.Errorf("read the statistics of the mounts: %w", err)
	}
	return parseFailedWrites(text), nil
}

// parseFailedWrites follows show_vfsstat and _print_rpc_iostats in the kernel. The ninth number of a call counts its errors.
func parseFailedWrites(text string) map[string]uint64 {
	counts := make(map[string]uint64)
	point := ""
	for line := range strings.Lines(text) {
		if !strings.HasPrefix(line, "\t") {
			_, rest, _ := strings.Cut(line, " mounted on ")
			point, _, _ = strings.Cut(rest, " ")
			continue
		}
		words := strings.Fields(line)
		if len(words) < 10 || words[0] != "WRITE:" && words[0] != "COMMIT:" {
			continue
		}
		n, err := strconv.ParseUint(words[9], 10, 64)
		if err == nil && point != "" {
			counts[Unescape(point)] += n
		}
	}
	return counts
}
