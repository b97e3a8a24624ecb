package datadir

import (
	"net"
	"testing"
	"testing/fstest"
)

func TestOnlyBuiltInAddressesIdentifyAComputer(t *testing.T) {
	const mac = "02:00:00:00:00:01"
	links := []net.Interface{{Name: "eth0", HardwareAddr: net.HardwareAddr{2, 0, 0, 0, 0, 1}}}
	for name, c := range map[string]struct {
		files map[string]string
		want  string
	}{
		"card":              {map[string]string{"device": "", "address": mac, "addr_assign_type": "0"}, mac},
		"in a bond":         {map[string]string{"device": "", "address": mac, "addr_assign_type": "3", "bonding_slave/perm_hwaddr": "own"}, "own"},
		"random address":    {map[string]string{"device": "", "address": mac, "addr_assign_type": "1"}, ""},
		"virtual":           {map[string]string{"address": mac, "addr_assign_type": "0"}, ""},
		"another namespace": {map[string]string{"device": "", "address": "other", "addr_assign_type": "0"}, ""},
	} {
		sys := fstest.MapFS{}
		for file, text := range c.files {
			sys["eth0/"+file] = &fstest.MapFile{Data: []byte(text + "\n")}
		}
		if got := cardsOf(links, sys); got != hashOf(c.want) {
			t.Errorf("%s: got %q, want the hash of %q", name, got, c.want)
		}
	}
}
