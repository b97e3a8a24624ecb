package datadir

import (
	"crypto/sha256"
	"encoding/hex"
	"io/fs"
	"net"
	"slices"
	"strings"

	"github.com/lockerd/lockerd/fsm/schema"
)

// cardsOf returns a hash of the built-in addresses of the network cards, or "" if there are none.
// sys is /sys/class/net, which may belong to another network namespace than links.
func cardsOf(links []net.Interface, sys fs.FS) string {
	var cards []string
	for _, l := range links {
		read := func(file string) string {
			b, _ := fs.ReadFile(sys, l.Name+"/"+file) // most interfaces lack some of the files
			return strings.TrimSpace(string(b))
		}
		if _, err := fs.Stat(sys, l.Name+"/device"); err != nil || len(l.HardwareAddr) == 0 || read("address") != l.HardwareAddr.String() {
			continue
		}
		if own := read("bonding_slave/perm_hwaddr"); own != "" {
			cards = append(cards, own)
		} else if read("addr_assign_type") == "0" { // NET_ADDR_PERM in linux/netdevice.h
			cards = append(cards, l.HardwareAddr.String())
		}
	}
	slices.Sort(cards)
	return hashOf(strings.Join(cards, " "))
}

func hashOf(s string) string {
	if s == "" {
		return ""
	}
	sum := sha256.Sum256([]byte("lockerd " + s))
	return hex.EncodeToString(sum[:12])
}

// Computer describes the machine to other nodes. It hides the machine id, which is confidential.
func (m Machine) Computer() schema.Computer {
	return schema.Computer{System: hashOf(m.Name), Cards: m.Cards}
}
