package simulation

import (
	"net"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster"
	"github.com/lockerd/lockerd/cluster/internal/access"
	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/conn/keys"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
)

// This file has the nodes' settings for access, and the model of authentication: it replaces the kernel's name for a local
// caller, and the TLS handshake with the client key. The real package access decides what each caller may do.

// accessSettings returns the settings that lockctl init writes, unless the site has open access.
func (h *fateHost) accessSettings() cluster.Access {
	var rules []cluster.Rule
	if h.moveRule {
		rules = []cluster.Rule{{MoveAfter: &h.term}}
	}
	if h.openAccess {
		return cluster.Access{Plaintext: "any", Break: "any", Rules: rules}
	}
	return cluster.Access{Plaintext: "loopback", Break: "owner", LimitAgents: h.kind == serverHost, Rules: rules}
}

// localUser is an ordinary user at the socket of a node. The kernel proves the name.
func localUser(name string) access.Caller {
	return access.Caller{Role: keys.Client.String(), User: name, Account: name, IP: netip.AddrFrom4([4]byte{127, 0, 0, 1})}
}

// remoteUser has the client key, and only states the name.
func remoteUser(name string) access.Caller {
	return access.Caller{Role: keys.Client.String(), User: name}
}

// introduce says who will connect from an address to the node of a host. With open access, a client has no key, and its
// node finds out nothing. It needs f.mu.
func (p *fateProcess) introduce(from string, to *fateHost) {
	switch h, user := p.kernel.host, p.login; {
	case h.openAccess:
		h.callers.Store(from, access.At(from))
	case to == h:
		h.callers.Store(from, localUser(user))
	default:
		h.callers.Store(from, remoteUser(user))
	}
}

// callerAt runs without f.mu.
func (f *fates) callerAt(address net.Addr) access.Caller {
	caller, _ := f.callers.Load(address.String())
	return caller.(access.Caller)
}

// breakAsUser is lockctl break, by the hold's own user or by an operator. Others try it too. It needs f.mu.
func (b blow) breakAsUser() {
	h := b.job.hold()
	user, c := h.job.user(), breakOf(h, false)
	breaker, others := remoteUser(user), []access.Caller{localUser("stranger")}
	if h.Details().Proven() {
		breaker, others = localUser(user), append(others, remoteUser(user))
	}
	if h.Fence%3 == 0 {
		breaker = access.Caller{Role: keys.Operator, User: operator}
	}
	if n := b.leader(); n != nil && !b.openAccess {
		control := n.node.access
		for _, other := range others {
			b.inBackground(func() {
				err := control.MayBreak(b.ctx, other, c)
				b.locked(func() { b.judgeForbiddenBreak(h, other, err) })
			})
		}
	}
	h.broken = true
	b.inBackground(func() { b.insistOnBreak(h, breaker, c) })
}

// insistOnBreak repeats a break until a leader answers. It runs without f.mu.
func (f *fates) insistOnBreak(h *holdFate, by access.Caller, c schema.Break) {
	for ; f.ctx.Err() == nil; _ = ctxtime.Sleep(f.ctx, time.Second) {
		n := f.leadingNode()
		if n == nil {
			continue
		}
		_, err := n.access.Break(f.ctx, by, c)
		if access.IsDenied(err) {
			f.locked(func() { f.fail(h.job.lock, "DENIED: %v may not break the hold of %s: %v", by, h.job, err) })
		}
		if err == nil || access.IsDenied(err) {
			return
		}
	}
}

func TestFatesHaveTheAccessOfInit(t *testing.T) {
	template, err := os.ReadFile("../../cmd/internal/sitefiles/templates/lockerd.toml.tmpl")
	nodetest.Must(t, err)
	server := (&fateHost{fates: new(fates), kind: serverHost}).accessSettings()
	for _, line := range []string{`plaintext = "` + server.Plaintext + `"`, `break = "` + server.Break + `"`, "limit-agents = true"} {
		if !strings.Contains(string(template), "\n"+line+"\n") {
			t.Errorf("lockctl init no longer writes %s; change accessSettings", line)
		}
	}
}
