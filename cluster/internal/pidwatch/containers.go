package pidwatch

import (
	"slices"

	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/birth"
	"github.com/lockerd/lockerd/internal/rules/ident"
	"github.com/lockerd/lockerd/transport"
)

// A container may have its host's name, and it has pids of its own. So a name and a pid can mean several
// processes. The table tells them apart, as far as they hold or wait.
//
// These are the rules:
//
//   - If a process in a container holds or awaits a lock, its host name and pid from lockctl locks mean that process.
//     While several containers have such a process with one name and pid, it is unknown.
//   - Otherwise the name of a host means the host's own pids. The cluster forgets a container's own name with its last
//     lock, so a wait that begins later fails with status 68, unless the name service knows that name.
//
// A node in a container with its own pid namespace reports the processes that it finds in that container. All others
// are unknown, including those that ended before the wait began. If the node has the same name as the host or as other
// containers, it reports only processes that hold or await a lock.

// unsettled is the Container of a birth that says only this: the process is in some container. A client that has a
// birth no longer asks the host's pidstatd, which would answer for the host's pid.
const unsettled = "any"

// identified is a Source for the process that the table has identified.
type identified struct {
	source Source
	birth  birth.Birth
	shared bool // the host has the name of the process too
}

// Watch implements Source.
func (i identified) Watch(p transport.Watched, tell func(Report)) (stop func()) {
	p.Birth = i.birth.String()
	return i.source.Watch(p, func(r Report) {
		if i.shared && r.State == transport.ProcessUnknown {
			r.Birth = birth.Birth{Tag: i.birth.Tag, Container: unsettled}.String()
		}
		tell(r)
	})
}

// namedOrigins returns the origins with claims that have this host name, and have named their pid namespace.
func (d *Directory) namedOrigins(name string) []schema.Origin {
	return slices.DeleteFunc(slices.Clone(d.claimed[keyOf(name)]), func(o schema.Origin) bool {
		return !schema.MeansHost(name, o.Host) || ident.ParseBoot(o.Boot).Namespace() == ""
	})
}

// claimants returns a process for each of the origins in which this pid holds or waits.
func (d *Directory) claimants(origins []schema.Origin, pid int32) (list []ident.Process) {
	for _, o := range origins {
		byPID, known := d.processes[o]
		if !known && d.Processes != nil {
			byPID = make(map[int32]schema.Process)
			for _, p := range d.Processes(o) {
				byPID[p.PID] = p
			}
			d.processes[o] = byPID
		}
		if p, ok := byPID[pid]; ok {
			list = append(list, ident.Parse(p))
		}
	}
	return list
}

// atNode returns the Source for a pid, if the name means the connected node b.
func (d *Directory) atNode(b *boot, name string, pid int32) Source {
	own, tag := ident.ParseBoot(b.Boot), birth.Tag(b.Boot)
	origins := slices.DeleteFunc(d.namedOrigins(name), func(o schema.Origin) bool { return !own.SameKernel(ident.ParseBoot(o.Boot)) })
	shared := slices.ContainsFunc(origins, func(o schema.Origin) bool { return o.Boot != b.Boot })
	if !shared && own.OnHost() {
		return b.source
	}
	found := d.claimants(origins, pid)
	switch {
	case len(found) > 1:
		return identified{several(name, pid), birth.Birth{Tag: tag}, true}
	case len(found) == 1 && found[0].Boot == own:
		return identified{b.source, birth.Birth{Tag: tag}, false}
	case len(found) == 1 && own.OnHost():
		return identified{b.source, birth.Birth{Start: found[0].Start, Tag: tag, Container: found[0].Boot.Namespace()}, true}
	case shared && !own.OnHost():
		return unknownReport("the node of %s runs in a container, and processes outside it have that name too: run a node on the host itself", name)
	}
	return b.source
}

// inOwnContainer returns the Source for a pid, if the name is that of a container on a host with a node. Otherwise it returns nil.
func (d *Directory) inOwnContainer(name string, pid int32) Source {
	origins := d.namedOrigins(name)
	if !slices.ContainsFunc(origins, func(o schema.Origin) bool { return d.hostOf(ident.ParseBoot(o.Boot)) != nil }) {
		return nil
	}
	found := d.claimants(origins, pid)
	if len(found) > 1 {
		return several(name, pid)
	}
	if len(found) == 0 || d.hostOf(found[0].Boot) == nil {
		return nil
	}
	host := d.hostOf(found[0].Boot)
	if host.source == nil {
		return d.routeTo(host)
	}
	return identified{host.source, birth.Birth{Start: found[0].Start, Tag: birth.Tag(host.Boot), Container: found[0].Boot.Namespace()}, false}
}

// hostOf returns the boot of the node on the host around a container, or nil.
func (d *Directory) hostOf(container ident.Boot) *boot {
	if !container.InContainer() {
		return nil
	}
	return d.byTag[birth.Tag(container.In(ident.HostNamespace).String())]
}

func several(name string, pid int32) Report {
	return unknownReport("several containers or hosts called %s have a process %d: give each container a host name of its own", name, pid)
}
