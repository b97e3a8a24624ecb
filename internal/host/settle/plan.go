package settle

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/lockerd/lockerd/internal/host/netfs"
	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/rules/fact"
)

// A plan says what one wait is about.
type plan struct {
	mounts     []fact.Mount // those of the job that still have their device
	incomplete bool         // the job has written to a file system that mounts lacks
	mayBeMore  bool         // it may have done so
	watches    []*watch
	unwatched  []unwatched
}

// unwatched is an NFS mount of the job that has no TCP connection in this network namespace.
type unwatched struct {
	mount  fact.Mount
	server server
}

func (h *Host) planFor(writes fact.Writes) plan {
	p := plan{mounts: writes.Mounts, incomplete: writes.Incomplete || len(writes.Mounts) == 0, mayBeMore: writes.Kind == fact.WritesSeen}
	if h.calls.Ask == nil {
		return p
	}
	table := h.kernel.mounts()
	p.mounts = slices.DeleteFunc(slices.Clone(p.mounts), func(m fact.Mount) bool { return !isMounted(table, m) })
	p.incomplete = p.incomplete || len(p.mounts) < len(writes.Mounts)

	volumes := slices.DeleteFunc(h.kernel.volumes(), func(v volume) bool { return lacksTCP(table, v.device) })
	for _, m := range p.mounts {
		i := slices.IndexFunc(volumes, func(v volume) bool { return v.device == m.Device })
		s, isNFS := serverOf(table, m.Device)
		switch {
		case i >= 0:
			p.add(&watch{server: server{volumes[i].address, m.Device}, name: serverName(m)})
		case isNFS:
			p.unwatched = append(p.unwatched, unwatched{m, s})
		}
	}
	if p.incomplete {
		for _, v := range volumes {
			p.add(&watch{server: server{address: v.address}, name: v.address.Addr().String(), mayBeUnrelated: true})
		}
	}
	return p
}

func (p *plan) add(w *watch) {
	if !slices.ContainsFunc(p.watches, func(other *watch) bool { return other.address == w.address }) {
		p.watches = append(p.watches, w)
	}
}

// isMounted compares the source too, because the device of an expired automount goes to the next mount.
// On NFS, the source of a bind mount ends with its directory (nfs_show_devname).
func isMounted(table []procfs.Mount, want fact.Mount) bool {
	return want.Source != "" && slices.ContainsFunc(table, func(m procfs.Mount) bool {
		got := fact.NewMount(netfs.DeviceName(m.Dev), m.Source)
		return got.Device == want.Device && (isWithin(got.Source, want.Source) || isWithin(want.Source, got.Source))
	})
}

func isWithin(path, dir string) bool {
	return strings.HasPrefix(path+"/", strings.TrimSuffix(dir, "/")+"/")
}

// serverOf takes the address from the options that the kernel shows (nfs_show_options), and assumes the usual port.
func serverOf(table []procfs.Mount, device string) (s server, isNFS bool) {
	for _, m := range table {
		if strings.HasPrefix(m.Type, "nfs") && netfs.DeviceName(m.Dev) == device {
			_, rest, _ := strings.Cut(m.Options, ",addr=")
			text, _, _ := strings.Cut(rest, ",")
			addr, _ := netip.ParseAddr(text) // without it, only the mount can answer
			return server{netip.AddrPortFrom(addr, nfsPort), device}, true
		}
	}
	return server{}, false
}

// lacksTCP reports whether a device is known to be mounted over UDP or RDMA.
func lacksTCP(table []procfs.Mount, device string) bool {
	return slices.ContainsFunc(table, func(m procfs.Mount) bool {
		_, protocol, found := strings.Cut(m.Options, ",proto=")
		return found && !strings.HasPrefix(protocol, "tcp") && netfs.DeviceName(m.Dev) == device
	})
}
