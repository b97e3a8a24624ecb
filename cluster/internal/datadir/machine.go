package datadir

import (
	"bytes"
	"net"
	"os"
	"slices"

	"github.com/lockerd/lockerd/internal/rules/ident"
	"github.com/lockerd/lockerd/pidprobe"
)

const (
	// maxPast is the largest number of earlier boots that a node remembers. Older boots can
	// be forgotten: the node reported long ago that their processes have ended.
	maxPast = 32

	machineIDFile = "/etc/machine-id" // machine-id(5)
)

// Machine identifies a computer and the present boot of its kernel. It is the zero value if they cannot
// be identified reliably. Name consists of the machine id and the host's name, because copies of a disk
// image may have the same machine id.
type Machine struct {
	Name  string
	Boot  string
	Cards string // see cardsOf
}

// ThisMachine returns the machine on which this program runs. In a container it returns the zero value.
// A container may move to another computer between two starts, and take along its data directory and
// everything that could identify the machine.
func ThisMachine(host string) Machine {
	boot := ident.ParseBoot(pidprobe.Here())
	id, err := os.ReadFile(machineIDFile)
	id = bytes.TrimSpace(id)
	if !boot.OnHost() || err != nil || len(id) == 0 || host == "" {
		return Machine{}
	}
	links, _ := net.Interfaces() // without them, the cards are not known
	return Machine{Name: string(id) + " " + host, Boot: boot.ID(), Cards: cardsOf(links, os.DirFS("/sys/class/net"))}
}

// NoteBoot saves the machine and its boot id, and returns the ids of earlier boots of the same machine.
// The node names them to the leader at every start, and the leader ends their holds: see package evidence.
//
// If the data directory comes from another machine, the old boot ids are dropped: that machine
// may still be running. A clone has the same name, but other network cards.
func (id *Identity) NoteBoot(m Machine) ([]string, error) {
	switch {
	case m == Machine{}:
		return nil, nil
	case id.Machine != m.Name, id.Boot != m.Boot && id.Cards != m.Cards && id.Cards != "" && m.Cards != "":
		id.Machine, id.Boot, id.Past = m.Name, m.Boot, nil
	case id.Boot == m.Boot && id.Cards == m.Cards:
		return id.Past, nil
	case id.Boot != m.Boot:
		id.Past = append(slices.DeleteFunc(id.Past, func(b string) bool { return b == id.Boot || b == m.Boot }), id.Boot)
		id.Past = id.Past[max(len(id.Past)-maxPast, 0):]
		id.Boot = m.Boot
	}
	id.Cards = m.Cards
	return id.Past, id.Save()
}
