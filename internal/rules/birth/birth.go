// Package birth tells a process from others with its host name and pid, in a text that any client may see.
//
// The boot id itself stays hidden, because it proves that a request comes from the host. A birth has a hash
// instead, so a client can only find out whether a process is of its own boot and pid namespace.
package birth

import (
	"crypto/sha256"
	"encoding/hex"
	"strconv"
	"strings"

	"github.com/lockerd/lockerd/internal/rules/ident"
)

// Birth is written START.TAG, or START.TAG.CONTAINER. The zero value is written "", and says nothing.
type Birth struct {
	Start uint64 // 0 if it is not known
	Tag   string // see [Tag]

	// Container is set if Tag is that of a host, and the process runs in this pid namespace there.
	Container string
}

// Tag names a boot with its pid namespace.
func Tag(boot string) string {
	sum := sha256.Sum256([]byte(boot))
	return hex.EncodeToString(sum[:8])
}

// KernelTag names a boot without its pid namespace.
func KernelTag(boot string) string { return Tag(ident.ParseBoot(boot).ID()) }

// Of returns the birth of a process. It is zero unless the process has named its boot itself.
func Of(p ident.Process) Birth {
	if p.Boot.IsZero() || p.Boot.ByName() {
		return Birth{}
	}
	return Birth{Start: p.Start, Tag: Tag(p.Boot.String())}
}

// Parse reads a birth. The tag of a malformed one matches no boot.
func Parse(text string) Birth {
	if text == "" {
		return Birth{}
	}
	digits, rest, _ := strings.Cut(text, ".")
	tag, container, _ := strings.Cut(rest, ".")
	start, err := strconv.ParseUint(digits, 10, 64)
	if err != nil || tag == "" {
		return Birth{Tag: "malformed"}
	}
	return Birth{start, tag, container}
}

func (b Birth) String() string {
	if b.Tag == "" {
		return ""
	}
	text := strconv.FormatUint(b.Start, 10) + "." + b.Tag
	if b.Container != "" {
		text += "." + b.Container
	}
	return text
}

// In reports whether the process is known to run in this boot and pid namespace.
func (b Birth) In(boot string) bool {
	if b.Container == "" {
		return b.Tag == Tag(boot)
	}
	scope := ident.ParseBoot(boot)
	return b.Container == scope.Namespace() && b.Tag == Tag(scope.In(ident.HostNamespace).String())
}

// Outside reports whether the process is known to run in another boot or pid namespace.
func (b Birth) Outside(boot string) bool { return b.Tag != "" && boot != "" && !b.In(boot) }
