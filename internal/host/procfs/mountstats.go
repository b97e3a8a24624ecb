package procfs

import (
	"fmt"
	"strconv"
	"strings"
)

// NFSMount is what proc_pid_mountstats(5) says about a mount of NFS.
type NFSMount struct {
	// FailedWrites counts the calls WRITE and COMMIT that have failed.
	FailedWrites uint64
	// DelegatesTimes says that the server may let this host keep a file's times.
	DelegatesTimes bool
}

// NFSMounts describes each mount point of NFS. Before Linux 5.3, the map is empty. It never asks a server.
func (d Dir) NFSMounts() (map[string]NFSMount, error) {
	text, err := d.read("mountstats", maxMounts+1)
	if err == nil && len(text) > maxMounts {
		err = fmt.Errorf("more than %d bytes", maxMounts)
	}
	if err != nil {
		return nil, fmt.Errorf("read the statistics of the mounts: %w", err)
	}
	return parseNFSMounts(text), nil
}

// timeDelegModify is FATTR4_TIME_DELEG_MODIFY, in the third word of the attributes that a server supports.
const timeDelegModify = 1 << (85 - 64)

// parseNFSMounts follows show_vfsstat, nfs_show_stats and _print_rpc_iostats in the kernel. The ninth number of a call
// counts its errors.
func parseNFSMounts(text string) map[string]NFSMount {
	mounts := make(map[string]NFSMount)
	point, delegatesTimes := "", false
	for line := range strings.Lines(text) {
		if !strings.HasPrefix(line, "\t") {
			_, rest, _ := strings.Cut(line, " mounted on ")
			point, _, _ = strings.Cut(rest, " ")
			point, delegatesTimes = Unescape(point), false
			continue
		}
		if strings.HasPrefix(line, "\tnfsv4:") {
			_, rest, _ := strings.Cut(line, ",bm2=")
			word, _, _ := strings.Cut(rest, ",")
			attributes, _ := strconv.ParseUint(word, 0, 32)
			delegatesTimes = attributes&timeDelegModify != 0
		}
		words := strings.Fields(line)
		if len(words) < 10 || words[0] != "WRITE:" && words[0] != "COMMIT:" {
			continue
		}
		n, err := strconv.ParseUint(words[9], 10, 64)
		if err == nil && point != "" {
			mounts[point] = NFSMount{mounts[point].FailedWrites + n, delegatesTimes}
		}
	}
	return mounts
}
