package main

import (
	"context"
	"encoding/base64"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/options"
	"github.com/lockerd/lockerd/internal/holding/outer"
	"github.com/lockerd/lockerd/transport"
)

// insideVariable lists the holds that the caller of --stdio has itself, and inside which it makes this call.
// Each word is the field "hold" of an event "granted": see tokenOf.
const insideVariable = "LOCKER_INSIDE"

// These words of a token mark a hold with --replace, and one with --preemptible. The priority follows the latter.
const (
	replaceWord = "replace"
	preemptWord = "preemptible="
)

// yielding says which requests can end a hold.
type yielding struct {
	replaceable, preemptible bool
	priority                 int
}

func (y yielding) yieldsTo(o *client.Options) bool {
	return y.replaceable && o.Replace || y.preemptible && y.priority < int(o.Priority)
}

// tokenOf returns a hold as one word of ASCII, which every language can pass on in every locale.
func tokenOf(h outerHold) string {
	words := h.words()
	if h.replaceable {
		words = append(words, replaceWord)
	}
	if h.preemptible {
		words = append(words, preemptWord+strconv.Itoa(h.priority))
	}
	return base64.RawURLEncoding.EncodeToString([]byte(strings.Join(words, " ")))
}

// callerHolds reads a value of insideVariable. Like [outer.Parse], it skips what a later version may have written.
func callerHolds(value string) (list []outerHold) {
	for token := range strings.FieldsSeq(value) {
		text, err := base64.RawURLEncoding.DecodeString(token)
		holds := outer.Parse(string(text))
		if err == nil && len(holds) == 1 {
			h := newOuterHold(holds[0])
			h.token, h.yielding = token, parseYielding(string(text))
			list = append(list, h)
		}
	}
	return list
}

// watchEnclosing tells the caller if its request cannot be granted before an enclosing hold has ended. Only
// the program knows whether the outer work waits for this call, so the cluster is not told of these holds.
func (s *runState) watchEnclosing(ctx context.Context, l *client.Locker) {
	select {
	case <-s.inLine:
	case <-ctx.Done():
		return
	}
	var blocked []string
	var blocker outerHold
	for _, name := range s.locker.Locks {
		h, blocks := s.enclosingBlocker(ctx, l, name)
		if blocks {
			blocked, blocker = append(blocked, name), h
		}
	}
	if len(blocked) > 0 && len(s.locker.Locks)-len(blocked) < s.wantedNames(blocker.inSlots()) {
		s.session.emit(event{Event: "nested", Message: fmt.Sprintf("this call waits for %s, which its own thread or async context holds; if the outer work waits for this call, %s",
			showNames(blocked), s.selfWaitRemedy(ctx, s.enclosing))})
	}
}

// enclosingBlocker returns an enclosing hold of a lock, and reports whether such holds leave too little of it for the request.
func (s *runState) enclosingBlocker(ctx context.Context, l *client.Locker, name string) (h outerHold, blocks bool) {
	holds, _ := holders(ctx, l, []string{name}) // the wait reports errors
	slots := 0
	for _, o := range holds {
		i := slices.IndexFunc(s.enclosing, func(own outerHold) bool { return own.Fence == o.Fence && !own.yieldsTo(&s.locker) })
		if i >= 0 && slices.Contains(o.Locks, name) {
			h, blocks = s.enclosing[i], true
			slots += len(transport.SlotsOf(o.Numbers, o.Locks, name))
		}
	}
	take := int(options.TakeOf(&s.locker, name))
	if slots == 0 || take == 0 {
		return h, blocks
	}
	why, err := l.Why(ctx, name)
	return h, err == nil && slots+take > int(why.Slots)
}

func parseYielding(text string) (y yielding) {
	for word := range strings.SplitSeq(text, " ") {
		number, found := strings.CutPrefix(word, preemptWord)
		priority, err := strconv.Atoi(number)
		if found && err == nil {
			y.preemptible, y.priority = true, priority
		}
		y.replaceable = y.replaceable || word == replaceWord
	}
	return y
}
