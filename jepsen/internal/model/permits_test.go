package model

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

// step is one operation of a sequential history.
type step struct {
	in  Input
	out Output
}

// sequence makes a history in which each operation returns before the next one is called. The
// exception is an operation with an unknown outcome: it never returns.
func sequence(lines ...step) (ops []porcupine.Operation) {
	for i, l := range lines {
		op := porcupine.Operation{ClientId: i, Input: l.in, Output: l.out, Call: int64(2 * i), Return: int64(2*i + 1)}
		if l.out.Status == Unknown {
			op.Return = Forever
		}
		ops = append(ops, op)
	}
	return ops
}

func get(client, mode string, slots int, token uint64) step {
	return step{Input{Kind: Acquire, Client: client, Mode: mode, Slots: slots}, Output{Token: token}}
}

func busy(client, mode string, slots int) step {
	return step{Input{Kind: Acquire, Client: client, Mode: mode, Slots: slots}, Output{Status: Busy}}
}

func put(client string, token uint64) step {
	return step{Input{Kind: Release, Client: client, Token: token}, Output{}}
}

func expire(client string, token uint64) step {
	return step{Input{Kind: Expire, Owner: client, Token: token}, Output{}}
}

func unknown(l step) step {
	l.out = Output{Status: Unknown}
	return l
}

func reads(owner string) step { return step{Input{Kind: Read}, Output{Owner: owner}} }

func queued(l step) step {
	l.in.Queue = true
	return l
}

func TestPermitModelAcceptsOnlyLegalHistories(t *testing.T) {
	for _, c := range []struct {
		name  string
		legal bool
		lines []step
	}{
		{"readers together", true, []step{get("a", Shared, 0, 1), get("b", Shared, 0, 2), put("a", 1), put("b", 2), get("c", "", 0, 3)}},
		{"a writer among readers", false, []step{get("a", Shared, 0, 1), get("b", Shared, 0, 2), put("a", 1), get("c", "", 0, 3)}},
		{"a reader beside a writer", false, []step{get("a", "", 0, 1), get("b", Shared, 0, 2)}},
		{"two writers", false, []step{get("a", "", 0, 1), get("b", "", 0, 2)}},
		{"three slots", true, []step{get("a", Slots, 3, 1), get("b", Slots, 3, 2), get("c", Slots, 3, 3), busy("d", Slots, 3), put("b", 2), get("d", Slots, 3, 4)}},
		{"four holds of three slots", false, []step{get("a", Slots, 3, 1), get("b", Slots, 3, 2), get("c", Slots, 3, 3), get("d", Slots, 3, 4)}},
		{"busy with a free slot", false, []step{get("a", Slots, 3, 1), get("b", Slots, 3, 2), busy("c", Slots, 3)}},
		{"busy when all is free", false, []step{busy("c", Slots, 3)}},
		{"a reader is told busy among readers", false, []step{get("a", Shared, 0, 1), busy("b", Shared, 0)}},
		{"a reader is told busy among readers while a writer may wait", true, []step{get("a", Shared, 0, 1), queued(busy("b", Shared, 0))}},
		{"a reader is told busy at a free lock", false, []step{queued(busy("b", Shared, 0))}},
		{"a token given out again", false, []step{get("a", Shared, 0, 2), get("b", Shared, 0, 2)}},
		{"a token that is too low", false, []step{get("a", Shared, 0, 2), get("b", Shared, 0, 1)}},
		{"a repeated acquire gets the same token", true, []step{get("a", Shared, 0, 2), get("b", Shared, 0, 3), get("a", Shared, 0, 2)}},
		{"a repeated acquire gets another token", false, []step{get("a", Slots, 3, 2), get("a", Slots, 3, 3)}},
		{"released by another client", false, []step{get("a", Shared, 0, 1), get("b", Shared, 0, 2), put("c", 1)}},
		{"released twice", false, []step{get("a", Shared, 0, 1), put("a", 1), put("a", 1)}},
		{"ended by the servers", true, []step{get("a", "", 0, 1), expire("a", 1), get("b", Shared, 0, 2)}},
		{"released after the servers ended it", false, []step{get("a", "", 0, 1), expire("a", 1), put("a", 1)}},
		{"an unknown acquire may have taken a slot", true, []step{get("a", Slots, 2, 1), unknown(get("b", Slots, 2, 0)), busy("c", Slots, 2)}},
		{"an unknown acquire may have taken no slot", true, []step{get("a", Slots, 2, 1), unknown(get("b", Slots, 2, 0)), get("c", Slots, 2, 2)}},
		{"an unknown acquire cannot explain both a busy answer and a free slot", false, []step{get("a", Slots, 2, 1), unknown(get("b", Slots, 2, 0)), busy("c", Slots, 2), get("c", Slots, 2, 2)}},
		{"an expiry reveals the token of an unknown acquire", true, []step{unknown(get("b", Slots, 2, 0)), get("a", Slots, 2, 1), expire("b", 2), get("c", Slots, 2, 3)}},
		{"the end of a hold that nobody acquired", false, []step{get("a", Slots, 2, 1), expire("b", 2)}},
		{"broken", true, []step{get("a", Shared, 0, 1), get("b", Shared, 0, 2), {Input{Kind: Break}, Output{Owner: "b"}}, get("c", "", 0, 3)}},
		{"broken, but reported with a wrong owner", false, []step{get("a", Shared, 0, 1), {Input{Kind: Break}, Output{Owner: "z"}}}},
		{"read", true, []step{reads(""), get("a", Shared, 0, 1), get("b", Shared, 0, 2), reads("b"), reads("a")}},
		{"held, but read as free", false, []step{get("a", Shared, 0, 1), reads("")}},
	} {
		want := porcupine.Illegal
		if c.legal {
			want = porcupine.Ok
		}
		if r := porcupine.CheckOperationsTimeout(PermitLock, sequence(c.lines...), 10*time.Second); r != want {
			t.Errorf("%s: got %s, want %s", c.name, r, want)
		}
	}
}

func anyOf(client string, at []int, got int, token uint64) step {
	l := step{Input{Kind: Acquire, Client: client, At: at}, Output{Token: token, At: []int{got}}}
	l.in.Locks = make([]string, len(at)) // only the number of names matters
	return l
}

func first(l step) step {
	l.in.First = true
	return l
}

func allOf(client string, at []int, token uint64) step {
	return step{Input{Kind: Acquire, Client: client, At: at, All: true}, Output{Token: token, At: at}}
}

func busyAny(client string, at ...int) step {
	return step{Input{Kind: Acquire, Client: client, At: at}, Output{Status: Busy}}
}

func busyAll(client string, at []int) step {
	return step{Input{Kind: Acquire, Client: client, At: at, All: true}, Output{Status: Busy}}
}

func putJoint(client string, token uint64, at ...int) step {
	return step{Input{Kind: Release, Client: client, Token: token, At: at}, Output{}}
}

func TestJointModelAcceptsOnlyLegalHistories(t *testing.T) {
	two := []int{0, 1}
	twice := anyOf("b", two, 0, 2)
	twice.out.At = two
	for _, c := range []struct {
		name  string
		legal bool
		lines []step
	}{
		{"any of two, one for each client", true, []step{anyOf("a", two, 0, 1), anyOf("b", two, 1, 2), busyAny("c", 0, 1), putJoint("a", 1, 0), anyOf("c", two, 0, 3)}},
		{"any of two, granted both", false, []step{twice}},
		{"granted a lock that was not requested", false, []step{anyOf("a", two, 2, 1)}},
		{"granted a held lock", false, []step{anyOf("a", two, 0, 1), anyOf("b", two, 0, 2)}},
		{"any of two, busy with one free", false, []step{anyOf("a", two, 0, 1), busyAny("b", 0, 1)}},
		{"any of two, busy although the two were never held at the same time", false, []step{
			anyOf("a", two, 0, 1), putJoint("a", 1, 0), anyOf("a", two, 1, 2), busyAny("b", 0, 1),
		}},
		{"granted the second without waiting, with the first free", false, []step{first(anyOf("a", two, 1, 1))}},
		{"granted the second after waiting, with the first free", true, []step{anyOf("a", two, 1, 1)}},
		{"granted the second without waiting, with the first held", true, []step{anyOf("a", two, 0, 1), first(anyOf("b", two, 1, 2))}},
		{"a lower token for another lock", false, []step{anyOf("a", two, 0, 2), anyOf("b", two, 1, 1)}},
		{"all of two", true, []step{allOf("a", two, 1), putJoint("a", 1, 0, 1), allOf("b", two, 2)}},
		{"all of two, busy with one held", true, []step{anyOf("a", two, 1, 1), busyAll("b", two)}},
		{"all of two, busy with none held", false, []step{anyOf("a", []int{2}, 2, 1), busyAll("b", two)}},
		{"all of two, busy with one that may be reserved", true, []step{queued(busyAll("b", two))}},
		{"all of two, granted with one held", false, []step{anyOf("a", two, 1, 1), allOf("b", two, 2)}},
		{"all of two, granted one", false, []step{{Input{Kind: Acquire, Client: "a", At: two, All: true}, Output{Token: 1, At: []int{0}}}}},
		{"all of two, granted a lock that was not requested", false, []step{{Input{Kind: Acquire, Client: "a", At: two, All: true}, Output{Token: 1, At: []int{0, 2}}}}},
		{"all of two, granted one twice", false, []step{{Input{Kind: Acquire, Client: "a", At: two, All: true}, Output{Token: 1, At: []int{0, 0}}}}},
		{"all of two, granted in another order", true, []step{{Input{Kind: Acquire, Client: "a", At: two, All: true}, Output{Token: 1, At: []int{1, 0}}}}},
		{"a break of one lock ends the hold on both", true, []step{allOf("a", two, 1), {Input{Kind: Break, At: []int{1}}, Output{Owner: "a"}}, anyOf("b", two, 0, 2)}},
		{"both locks expire together", true, []step{allOf("a", two, 1), {Input{Kind: Expire, Token: 1, At: two}, Output{}}, anyOf("b", two, 1, 2)}},
		{"expired after its release", false, []step{allOf("a", two, 1), putJoint("a", 1, 0, 1), {Input{Kind: Expire, Token: 1, At: two}, Output{}}}},
		{"read", true, []step{allOf("a", two, 1), {Input{Kind: Read, At: []int{1}}, Output{Owner: "a"}}}},
		{"read shows a wrong owner", false, []step{allOf("a", two, 1), {Input{Kind: Read, At: []int{1}}, Output{Owner: "b"}}}},
		{"released by another client", false, []step{anyOf("a", two, 0, 1), putJoint("b", 1, 0)}},
	} {
		want := porcupine.Illegal
		if c.legal {
			want = porcupine.Ok
		}
		if r := porcupine.CheckOperationsTimeout(JointLocks, sequence(c.lines...), 10*time.Second); r != want {
			t.Errorf("%s: got %s, want %s", c.name, r, want)
		}
	}
}

// randomHistory simulates a correct service with overlapping random requests: for slots of one
// lock, or for any of several locks.
func randomHistory(seed uint64, n int, slots bool) (ops []porcupine.Operation) {
	rng := rand.New(rand.NewPCG(seed, 2))
	const clients = 10
	type hold struct {
		token uint64
		at    int
	}
	held := map[int]*hold{}
	now, token := int64(0), uint64(0)
	free := make([]int64, clients)
	var tokens []uint64
	for len(ops) < n {
		now += 1 + rng.Int64N(8)
		c := rng.IntN(clients)
		if free[c] > now {
			continue
		}
		name := string(rune('a' + c))
		in, out := Input{Kind: Acquire, Client: name, Mode: Slots, Slots: 3}, Output{}
		taken := map[int]bool{}
		for _, h := range held {
			taken[h.at] = true
		}
		switch h := held[c]; {
		case h != nil:
			in = Input{Kind: Release, Client: name, Token: h.token, At: []int{h.at}}
			delete(held, c)
		case slots && len(held) == 3:
			out.Status = Busy
		case slots:
			token++
			held[c], out.Token = &hold{token: token}, token
		default:
			in = Input{Kind: Acquire, Client: name, At: rng.Perm(4)[:2], First: true}
			i := slices.IndexFunc(in.At, func(l int) bool { return !taken[l] })
			if i < 0 {
				out.Status = Busy
				break
			}
			token++
			held[c], out = &hold{token, in.At[i]}, Output{Token: token, At: in.At[i : i+1]}
		}
		if in.Kind == Acquire && out.Status == OK && len(tokens) > 0 {
			in.Prev = tokens[len(tokens)-1]
		}
		if in.Kind == Acquire && out.Status == OK {
			tokens = append(tokens, out.Token)
		}
		op := porcupine.Operation{ClientId: c, Input: in, Output: out, Call: max(free[c], now-rng.Int64N(40)), Return: now + 1 + rng.Int64N(40)}
		free[c] = op.Return + 1
		ops = append(ops, op)
	}
	return ops
}

// Legal and illegal histories of 2000 operations are judged within ten seconds.
func TestLongHistoriesAreJudgedQuickly(t *testing.T) {
	testenv.Slow(t)
	for name, slots := range map[string]bool{"slots": true, "any of two": false} {
		m := JointLocks
		if slots {
			m = PermitLock
		}
		for seed := range uint64(5) {
			ops := randomHistory(seed, 2000, slots)
			if r := porcupine.CheckOperationsTimeout(m, ops, 10*time.Second); r != porcupine.Ok {
				t.Errorf("%s, seed %d: got %s, want Ok", name, seed, r)
			}
			for i := len(ops) / 2; i < len(ops); i++ {
				if out := ops[i].Output.(Output); out.Status == Busy {
					in := ops[i].Input.(Input)
					out = Output{Token: 1 << 40}
					if len(in.At) > 0 {
						out.At = in.At[:1]
					}
					ops[i].Output = out
					break
				}
			}
			if r := porcupine.CheckOperationsTimeout(m, ops, 10*time.Second); r != porcupine.Illegal {
				t.Errorf("%s, seed %d, a busy answer replaced by a grant: got %s, want Illegal", name, seed, r)
			}
		}
	}
}
