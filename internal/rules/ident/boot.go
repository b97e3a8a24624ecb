// Package ident says when two boots, processes or host names are the same.
//
// A pid means something only in one pid namespace, during one boot of a kernel, and until its process
// ends. So a process is its boot, namespace, pid and start time. The wire and the log carry the first two
// as one text, which only this package takes apart.
//
// The package is pure, because the lock table depends on it: a change of a comparison can change how an
// old log replays.
package ident

import "strings"

// HostNamespace is the pid namespace of a host's own processes. Its inode number is
// PROC_PID_INIT_INO, the same everywhere (include/linux/proc_ns.h).
const HostNamespace = "4026531836"

// ByName takes the place of the pid namespace, if a node has added the boot for a client that sends only
// its host's name.
const ByName = "/name"

// Boot is the scope of a pid: one boot of a kernel and, usually, a pid namespace. The zero value is a
// boot that is not known. Two values are equal if their texts are.
type Boot struct {
	id    string
	scope string // "", or a slash and the rest
}

// ParseBoot reads "ID", "ID/NAMESPACE", or an ID with [ByName]. It accepts any text.
func ParseBoot(text string) Boot {
	id, _, _ := strings.Cut(text, "/")
	return Boot{id, text[len(id):]}
}

// String returns the text that b was parsed from.
func (b Boot) String() string { return b.id + b.scope }

// IsZero reports whether nothing is known of the boot.
func (b Boot) IsZero() bool { return b == Boot{} }

// ID returns the kernel's boot id (random(4)), or "".
func (b Boot) ID() string { return b.id }

// Namespace returns the inode number of the pid namespace, or "" if it is not known.
func (b Boot) Namespace() string {
	if b.ByName() {
		return ""
	}
	return strings.TrimPrefix(b.scope, "/")
}

// Kernel returns the boot without its namespace.
func (b Boot) Kernel() Boot { return Boot{id: b.id} }

// In returns the boot with the given pid namespace.
func (b Boot) In(namespace string) Boot { return Boot{b.id, "/" + namespace} }

// Named returns the boot as a node adds it for a client: see [ByName].
func (b Boot) Named() Boot { return Boot{b.id, ByName} }

// ByName reports whether a node has inferred the boot from a host's name.
func (b Boot) ByName() bool { return strings.HasSuffix(b.scope, ByName) }

// OnHost reports whether the pid namespace is known to be the host's own.
func (b Boot) OnHost() bool { return b.Namespace() == HostNamespace }

// InContainer reports whether the pid namespace is known to be another than the host's own.
func (b Boot) InContainer() bool { return b.Namespace() != "" && !b.OnHost() }

// SameKernel reports whether both are known to be of one boot, in whichever namespaces.
func (b Boot) SameKernel(other Boot) bool { return b.id != "" && b.id == other.id }

// SharesPids reports whether both are of one boot, and of the same container or of none.
func (b Boot) SharesPids(other Boot) bool {
	return b.SameKernel(other) && (b == other || !b.InContainer() && !other.InContainer())
}

// Short names the boot for people. The whole id stays hidden, because it proves that a request comes
// from the host.
func (b Boot) Short() string {
	id := b.id[:min(len(b.id), 8)]
	if b.InContainer() {
		return id + b.scope
	}
	return id
}
