package stdio

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/nested"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/outlet"
	"github.com/lockerd/lockerd/internal/conn/tie"
	"github.com/lockerd/lockerd/internal/holding/keep"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/host/family"
)

// This file lets a new helper take over the calls of a killed one.
//
// The cluster may have granted a request of which the caller has heard nothing. So the id of each request follows from what
// the caller knows: it is a prefix that the helper has announced, and the number of the call.
//
// The client starts the new helper at once, and not at the release. On a host without a node, the closed ties would
// otherwise free the lock of a program that still runs. If the new helper dies too, or refuses an adoption, the client
// tries again until one has taken the call over. Nothing else would release that hold while the program lives.

// maxPrefixes bounds the prefixes that a helper announces. At any time, only two are in use: the key of its ties, and a
// random one for requests without ties.
const maxPrefixes = 4

// requestIDs chooses the ids for the requests of a helper.
type requestIDs struct {
	out *lineWriter

	mu        sync.Mutex
	untied    tie.Key
	announced []tie.Key // the latest is last
}

// choose is locker.ChooseID for the call with this number.
func (r *requestIDs) choose(key []byte, number uint64) [16]byte {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.announced == nil {
		rand.Read(r.untied[:])
	}
	prefix := r.untied
	copy(prefix[:], key)
	if !slices.Contains(r.announced, prefix) {
		if len(r.announced) == maxPrefixes {
			oldest := slices.IndexFunc(r.announced, func(p tie.Key) bool { return p != r.untied }) // that one is in use for ever
			r.announced = slices.Delete(r.announced, oldest, oldest+1)
		}
		r.announced = append(r.announced, prefix)
		var words []string
		for _, p := range r.announced {
			words = append(words, hex.EncodeToString(p[:]))
		}
		r.out.emit(0, event{Event: eventIDs, Message: strings.Join(words, " ")})
		r.out.flush(math.MaxInt64)
	}
	return callID(prefix, number)
}

// numberBits is what an id has left for the number of its call.
const numberBits = 8 * (16 - len(tie.Key{}))

func callID(prefix tie.Key, number uint64) (id [16]byte) {
	binary.BigEndian.PutUint64(id[8:], number)
	copy(id[:], prefix[:])
	return id
}

// An orphan is a call of a killed helper.
type orphan struct {
	ids  [][16]byte   // its request has one of them, if it was sent at all
	hold *nested.Hold // nil unless the caller has learnt of a hold of the call's own
}

// parseOrphan takes the latest message of eventIDs, the number of the call, and the field "hold" of its event "granted".
func parseOrphan(prefixes, number, token string) (o orphan, err error) {
	n, err := strconv.ParseUint(number, 10, numberBits)
	if err != nil {
		return o, errors.New("the adopted call has no number")
	}
	for word := range strings.FieldsSeq(prefixes) {
		prefix, err := hex.DecodeString(word)
		if err != nil || len(prefix) != len(tie.Key{}) || len(o.ids) == maxPrefixes {
			return orphan{}, errors.New("the ids of the adopted call are not those of a helper")
		}
		o.ids = append(o.ids, callID(tie.Key(prefix), n))
	}
	holds := nested.ParseTokens(token)
	if len(holds) == 1 && slices.Contains(o.ids, holds[0].ID) { // a reentrant call has the token of its lender
		o.hold = &holds[0]
	}
	return o, nil
}

// adopt keeps the orphan's hold until the call's input ends, or else withdraws its request.
func (s stdioCall) adopt(o orphan) {
	c := s.joinCaller()
	var err error
	if o.hold != nil {
		err = s.keepOrphan(*o.hold)
	} else {
		for _, id := range o.ids {
			_ = c.helper.lockers.Withdraw(s.Request, id) // it fails only for options with which no request was sent
		}
	}
	if err != nil {
		fmt.Fprintf(outlet.Stderr(), "lockersh: %s stays held, because the hold of a killed lockersh cannot be taken over: %v; see lockctl why\n", s.ShownNames(), err)
	}
}

// keepOrphan also keeps the hold alive on a host without a node, where the ties of the killed helper have closed.
func (s stdioCall) keepOrphan(h nested.Hold) error {
	c := s.session
	s.SetHooks()
	s.Request.User, s.Request.HoldLimit = h.Owner, locker.NoLimit // only the cluster knows when the limit began
	s.Request.Failover = h.MoveAfter
	l, err := locker.Adopt(s.Request, locker.Grant{Locks: s.Request.Locks, Fence: h.Fence, ID: h.ID})
	if err != nil {
		return err
	}
	anchor, endAnchor := c.newAnchor()
	defer endAnchor()
	hold := keep.NewHold(context.Background(), l, anchor)
	c.emit(event{Event: eventAdopted})
	c.keep(l, hold, anchor, family.Moment{}, s.callerFrontend(l, c.signals, c.in, "")) // the time of the grant is unknown
	return nil
}
