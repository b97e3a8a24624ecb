package health

import (
	"maps"
	"slices"

	"github.com/lockerd/lockerd/cluster/api"
)

// These are the reasons in [Facts.Refused].
const (
	TooOld        = "their release is too old"
	OtherProtocol = "they speak another protocol"
	NoServerKey   = "they are servers without a server's key or certificate"
)

// checkRefused warns of the nodes that this server has refused lately.
func (f *Facts) checkRefused(p *findings) {
	names := make(map[string][]string)
	for _, name := range slices.Sorted(maps.Keys(f.Refused)) {
		names[f.Refused[name]] = append(names[f.Refused[name]], name)
	}
	for _, c := range []struct{ why, do string }{
		{TooOld, "upgrade lockerd there"},
		{OtherProtocol, "upgrade the older nodes"},
		{NoServerKey, "check --key-file and --tls-cert there"},
	} {
		if len(names[c.why]) > 0 {
			p.add(api.Warning, "refused", c.do+"; until then, these nodes watch no jobs", "nodes are refused because %s: %s", c.why, listed(names[c.why]))
		}
	}
	if len(f.WrongKey) > 0 { // only a notice, because anybody on the network can send such gossip
		p.add(api.Notice, "refused", "if lockerd runs there, give it this cluster's key, or correct its --join",
			"gossip without a key of this cluster comes from %s", listed(f.WrongKey))
	}
}
