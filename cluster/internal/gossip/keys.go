package gossip

import (
	"bytes"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/lockerd/lockerd/internal/rules/ctxtime"
)

// A node decrypts gossip with each of its keys, but encrypts with only one. So it must choose a key
// that all members have. For this purpose, each member announces the ids of its keys. A node
// chooses again whenever these change. That is how a running cluster moves from plaintext to its
// first key, and from one key to the next.

// Key is a key for gossip.
type Key struct {
	ID     string
	Secret []byte
}

// plaintext is the key id that means: do not encrypt.
const plaintext = ""

const (
	// When all members have keys but still accept plaintext, a node delays its switch to
	// encryption. The delay is settleTime, plus a random time of up to settlePerMember for each
	// member. A node that begins to encrypt exchanges its whole state with others, so the members
	// of a large cluster must not all begin at once.
	settleTime      = 2 * time.Second
	settlePerMember = 100 * time.Millisecond

	// After a node has replaced its memberlist (see replaceList), it joins the gossip again. It
	// contacts at most rejoinCount members for that.
	rejoinCount = 5

	// staleAfter is how long the node waits for the new memberlist to report a member that the old one
	// knew. After that time, the node forgets the member (see dropStale).
	staleAfter = time.Minute

	// choosePause is the least time between two choices of the key. A choice looks at all members.
	choosePause = 50 * time.Millisecond
)

// KeyIDs returns the ids of the member's keys.
func (m Member) KeyIDs() []string { return strings.Fields(m.Keys) }

// choices returns the ids of the keys that this node may encrypt with, the best one first.
func (g *Gossip) choices() (ids []string) {
	for _, k := range g.Keys() {
		ids = append(ids, k.ID)
	}
	if g.Insecure {
		ids = append(ids, plaintext)
	}
	return ids
}

// bestKey returns the first of the choices that all members can read. If there is none, it
// returns the one that most of them can read.
func bestKey(choices []string, members []Member) string {
	best, most := choices[0], -1
	for _, id := range choices {
		n := 0
		for _, m := range members {
			if m.reads(id) {
				n++
			}
		}
		if n > most {
			best, most = id, n
		}
	}
	return best
}

func (m Member) reads(id string) bool {
	if id == plaintext {
		return m.Keys == "" || m.Insecure
	}
	return slices.Contains(m.KeyIDs(), id)
}

// others returns all other members, including servers whose address is not verified yet (see proof.go).
func (g *Gossip) others() []Member {
	g.mu.Lock()
	defer g.mu.Unlock()
	all := maps.Clone(g.members)
	maps.Copy(all, g.unproved)
	delete(all, g.ID)
	return slices.Collect(maps.Values(all))
}

// Rekey makes gossip use the keys that Config.Keys returns now.
func (g *Gossip) Rekey() { signal(g.rekeyed) }

// keepKeyed chooses the sending key anew whenever the members or this node's keys change.
func (g *Gossip) keepKeyed() {
	var settled, dropStaleDue <-chan time.Time
	for {
		var rekeyed, failed, waited bool
		select {
		case <-g.Context.Done():
			return
		case <-dropStaleDue:
			g.dropStale()
		case <-g.regrouped:
		case <-g.rekeyed:
			rekeyed = true
		case <-g.joinFailed:
			failed = true
		case <-settled:
			waited = true
		}
		choices := g.choices()
		if len(choices) == 1 && !rekeyed {
			continue
		}
		members, next := g.others(), g.sending
		switch at := slices.Index(choices, g.sending); {
		case len(members) > 0:
			next = bestKey(choices, members)
		case failed, at < 0: // no member is known, so guess the cluster's key: try each in turn
			next = choices[(at+1)%len(choices)]
		}
		// If all members still accept plaintext, delay the switch to encryption: see settleTime.
		allReadPlaintext := len(members) > 0 && !slices.ContainsFunc(members, func(m Member) bool { return !m.reads(plaintext) })
		if g.sending == plaintext && next != plaintext && allReadPlaintext && !waited {
			if next = plaintext; settled == nil {
				settled = time.After(settleTime + rand.N(time.Duration(len(members))*settlePerMember))
			}
		} else {
			settled = nil
		}
		if g.switchKey(next, members) {
			dropStaleDue = time.After(staleAfter)
		}
		if rekeyed {
			g.Announce()
		}
		_ = ctxtime.Sleep(g.Context, choosePause)
	}
}

// switchKey makes this node encrypt with a key from now on. A switch from or to plaintext needs a new
// memberlist, because memberlist reads its Config.GossipVerifyOutgoing without a lock. The result
// says whether the memberlist was replaced.
func (g *Gossip) switchKey(id string, members []Member) (replaced bool) {
	g.switching.Lock()
	defer g.switching.Unlock()
	installKeys(g.conf.Keyring, g.Keys(), id)
	was := g.sending
	if g.sending = id; was == id {
		return false
	}
	if len(members) > 0 && id == plaintext {
		g.log.Warn("gossip is sent in plaintext, because a member has no key")
	} else if len(members) > 0 {
		g.log.Info("gossip is encrypted with another key from now on", "key", id)
	}
	if (was == plaintext) == (id == plaintext) || !g.replaceList() {
		return false
	}
	g.rejoin(members)
	return true
}

// rejoin joins a few members after replaceList. Members without keys come first, because the other
// members may not have heard of them. Servers come next.
func (g *Gossip) rejoin(members []Member) {
	rand.Shuffle(len(members), func(i, j int) { members[i], members[j] = members[j], members[i] })
	rank := func(m Member) int { return slices.Index([]bool{m.Keys == "", !m.Agent, true}, true) }
	slices.SortStableFunc(members, func(a, b Member) int { return rank(a) - rank(b) })
	for _, m := range members[:min(len(members), rejoinCount)] {
		if g.Context.Err() != nil {
			return
		}
		if _, err := g.list.Load().Join([]string{m.gossipAddr}); err != nil {
			g.log.Debug("cannot join a member again", "name", m.Name, "error", inOneLine(err))
		}
	}
}

// installKeys replaces the keys in a keyring. The key with the given id becomes the primary key,
// which encrypts. If no key has that id, the first key does.
func installKeys(ring *memberlist.Keyring, keys []Key, id string) {
	primary := keys[max(slices.IndexFunc(keys, func(k Key) bool { return k.ID == id }), 0)]
	old := ring.GetKeys()
	if len(old) == len(keys) && bytes.Equal(old[0], primary.Secret) && !slices.ContainsFunc(keys, func(k Key) bool {
		return !slices.ContainsFunc(old, func(secret []byte) bool { return bytes.Equal(secret, k.Secret) })
	}) {
		return
	}
	// Keyring.RemoveKey shifts the following keys in place, while a concurrent decryption may be
	// reading the same slice. Removing the last key shifts nothing. So first move the wanted keys
	// to the front with UseKey, and then remove the others from the end. The calls fail only for a
	// key of the wrong length.
	for _, k := range append(slices.Clone(keys), primary) {
		_ = ring.AddKey(k.Secret)
		_ = ring.UseKey(k.Secret)
	}
	for _, secret := range slices.Backward(ring.GetKeys()[len(keys):]) {
		_ = ring.RemoveKey(secret)
	}
}

// replaceList ends the memberlist without telling the others, and makes a new one on the same
// port. It returns false if gossip has stopped.
func (g *Gossip) replaceList() bool {
	g.replacing.Lock()
	defer g.replacing.Unlock()
	if g.closed {
		return false
	}
	_ = g.list.Load().Shutdown() // it logs its own errors
	g.stopped = true
	// Retry, because the port may still be in use: a child process may have the old socket for a
	// moment, between its fork and its exec.
	for said := false; g.Context.Err() == nil; said = true {
		err := g.create()
		if err == nil {
			g.stopped = false
			return true
		}
		if !said {
			g.log.Error("cannot open the gossip port again; will retry", "error", err)
		}
		g.replacing.Unlock()
		_ = ctxtime.Sleep(g.Context, joinEvery)
		if g.replacing.Lock(); g.closed {
			break
		}
	}
	return false
}

// dropStale forgets the members that the current memberlist has not reported since it replaced the
// previous one.
func (g *Gossip) dropStale() {
	g.mu.Lock()
	stale := func(_ string, m Member) bool { return m.generation != g.generation }
	maps.DeleteFunc(g.members, stale)
	maps.DeleteFunc(g.unproved, stale)
	g.mu.Unlock()
	signal(g.changed)
}
