package settle

import (
	"bufio"
	"context"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"io/fs"
	"iter"
	"net/netip"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/lockerd/lockerd/internal/host/procfs"
)

// kernel tells about the NFS client of this host. Only ping asks a server.
type kernel struct {
	files  fs.FS // has proc and sys
	mounts func() []procfs.Mount
	ping   func(context.Context, netip.AddrPort) error
}

var thisKernel = kernel{os.DirFS("/"), knownMounts, ping}

// knownMounts includes those of the first process, because a sandbox or a container may hide them from this one.
func knownMounts() []procfs.Mount {
	ours, _ := procfs.Self.Mounts() // a missing mount only widens the wait
	hosts, _ := procfs.Of(1).Mounts()
	return append(ours, hosts...)
}

// lines yields nothing for a missing file, as on a host without NFS.
func (k kernel) lines(name string) iter.Seq[string] {
	return func(yield func(string) bool) {
		f, err := k.files.Open(name)
		if err != nil {
			return
		}
		defer f.Close()
		for s := bufio.NewScanner(f); s.Scan(); {
			if !yield(s.Text()) {
				return
			}
		}
	}
}

// value returns the rest of the first line with this prefix, or "".
func (k kernel) value(name, prefix string) string {
	for line := range k.lines(name) {
		rest, found := strings.CutPrefix(line, prefix)
		if found {
			return rest
		}
	}
	return ""
}

// A volume is a file system of NFS.
type volume struct {
	device  string
	address netip.AddrPort
}

// nfsPort stands in for a port that the kernel has yet to learn from rpcbind.
const nfsPort = 2049

// volumes follows nfs_volume_list_show. It also finds detached mounts, and those of other mount namespaces.
func (k kernel) volumes() (volumes []volume) {
	for line := range k.lines("proc/self/net/nfsfs/volumes") {
		row := strings.Fields(line)
		if len(row) < 4 {
			continue
		}
		raw, _ := hex.DecodeString(row[1])
		addr, ok := netip.AddrFromSlice(raw)
		port, err := strconv.ParseUint(row[2], 16, 16)
		if port == 0 {
			port = nfsPort
		}
		if ok && err == nil {
			volumes = append(volumes, volume{row[3], netip.AddrPortFrom(addr, uint16(port))})
		}
	}
	return volumes
}

// A connection is a TCP connection with bytes that its peer has not acknowledged in time.
type connection struct {
	port     uint16 // the local one
	queued   uint32 // bytes
	timeouts uint32 // since the last acknowledgement
}

func (c connection) isNoFurtherThan(before connection) bool {
	return c.port == before.port && c.queued >= before.queued && c.timeouts >= before.timeouts
}

// lagging lists such connections to a server.
func (k kernel) lagging(server netip.AddrPort) (list []connection) {
	table, peer := "proc/self/net/tcp", ""
	if server.Addr().Is6() {
		table += "6"
	}
	for word := range slices.Chunk(server.Addr().AsSlice(), 4) {
		peer += fmt.Sprintf("%08X", binary.NativeEndian.Uint32(word))
	}
	peer += fmt.Sprintf(":%04X", server.Port())
	for line := range k.lines(table) {
		row := strings.Fields(line)
		if len(row) < 9 || row[2] != peer {
			continue
		}
		c, lags := parseConnection(row)
		if lags {
			list = append(list, c)
		}
	}
	return list
}

// parseConnection follows get_tcp4_sock.
func parseConnection(row []string) (c connection, lags bool) {
	const synSent, windowProbeTimer, firstUserPort = 2, 4, 1024
	number := func(column string, base int) uint32 {
		first, _, _ := strings.Cut(column, ":")
		n, _ := strconv.ParseUint(first, base, 32)
		return uint32(n)
	}
	_, port, _ := strings.Cut(row[1], ":")
	c = connection{port: uint16(number(port, 16)), queued: number(row[4], 16), timeouts: max(number(row[6], 16), number(row[8], 10))}
	hasCalls := c.queued > 1 // a SYN or a FIN counts as one byte
	if number(row[3], 16) == synSent {
		hasCalls = c.port < firstUserPort // any other may be a ping that a firewall drops
	}
	return c, hasCalls && (c.timeouts > 0 || number(row[5], 16) == windowProbeTimer)
}

// A queueState describes the kernel's unanswered calls to a host. Later states take precedence.
type queueState int

const (
	queueHidden queueState = iota // as before Linux 5.14
	queueEmpty
	queueBusy
	queueStuck // calls wait for a connection
)

// queue follows net/sunrpc/sysfs.c. A switch has the connections of one RPC client.
func (k kernel) queue(host netip.Addr) (state queueState) {
	switches, _ := fs.Glob(k.files, "sys/kernel/sunrpc/xprt-switches/switch-*")
	for _, dir := range switches {
		leadsToHost, connected := false, false
		transports, _ := fs.Glob(k.files, dir+"/xprt-*")
		for _, t := range transports {
			addr, _ := netip.ParseAddr(k.value(path.Join(t, "dstaddr"), ""))
			leadsToHost = leadsToHost || addr.WithZone("") == host
			connected = connected || strings.Contains(k.value(path.Join(t, "xprt_state"), "state="), "CONNECTED")
		}
		calls, err := strconv.Atoi(k.value(path.Join(dir, "xprt_switch_info"), "queue_len="))
		switch {
		case !leadsToHost:
		case err == nil && calls == 0:
			state = max(state, queueEmpty)
		case calls > 0 && !connected:
			state = queueStuck
		default:
			state = max(state, queueBusy)
		}
	}
	return state
}
