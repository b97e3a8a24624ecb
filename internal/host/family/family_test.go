package family

import (
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"testing"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

func TestMain(m *testing.M) { os.Exit(testenv.Isolated(m).Run()) }

// A modelProcess knows what the kernel forgets. It has begun in the tick of its pid.
type modelProcess struct {
	procfs.Stat
	creator *modelProcess
	lives   bool
	isSeen  bool // a snapshot has shown it
	isKnown bool // the first one has shown it below its creator
}

// A modelHost is a kernel with one reaper, process 1.
type modelHost struct {
	all     []*modelProcess
	claims  []*Claim
	picture Picture
}

func newModelHost() *modelHost {
	h := &modelHost{all: []*modelProcess{{Stat: procfs.Stat{PID: 1, Start: 1, Group: 1, Session: 1}, lives: true}}}
	h.setsid(h.fork(h.all[0]))
	return h
}

func (h *modelHost) fork(parent *modelProcess) *modelProcess {
	p := &modelProcess{Stat: parent.Stat, creator: parent, lives: true}
	p.PID, p.Start, p.Parent = int32(len(h.all)+1), uint64(len(h.all)+1), parent.PID
	h.all = append(h.all, p)
	return p
}

func (h *modelHost) setsid(p *modelProcess) { p.Group, p.Session = p.PID, p.PID }

func (h *modelHost) exit(p *modelProcess) {
	p.lives = false
	for _, child := range h.all {
		if child.Parent == p.PID {
			child.Parent = 1
		}
	}
}

func (h *modelHost) ask(p *modelProcess, isScript bool, takers ...ID) *Claim {
	c := &Claim{Holder: &Holder{p.Stat, []ID{{1, 1}}}, Since: birthOf(h.all[len(h.all)-1].Stat), IsScript: isScript, Takers: takers}
	h.claims = append(h.claims, c)
	return c
}

func (h *modelHost) snapshot() *Snapshot {
	s := &Snapshot{processes: map[int32]procfs.Stat{}, parentOf: map[int32]parentKind{}}
	for _, p := range h.all[1:] {
		if !p.lives {
			continue
		}
		s.processes[p.PID] = p.Stat
		if p.Parent == 1 {
			s.parentOf[p.PID] = reapingParent
		}
		p.isKnown, p.isSeen = p.isKnown || !p.isSeen && p.Parent != 1, true
	}
	return s
}

func (h *modelHost) look() { h.picture.Update(h.snapshot(), h.claims) }

func (h *modelHost) keepers(c *Claim) (pids []int32) {
	for p := range h.picture.Keepers(c) {
		pids = append(pids, p.PID)
	}
	return pids
}

// judge says whether a process must keep a claim, and whether it may. Between the two, no observer can know.
func (h *modelHost) judge(c *Claim, p *modelProcess) (must, may bool) {
	holder := h.all[c.Holder.PID-1]
	if !p.lives || p == holder || p.Group != holder.Group && (!c.IsScript || p.Session != holder.Session) {
		return false, false
	}
	isTraceable := true
	for q := p; q.creator != nil && c.Since.before(birthOf(q.Stat)); q = q.creator {
		isStray := q.isSeen && !q.isKnown
		may = may || isStray
		if isStray && q.Group != holder.Group && q.Group != q.PID {
			isTraceable = false // its group says nothing about the holder
		}
		if q.creator == holder {
			return isTraceable, true
		}
	}
	return false, may
}

// The picture hears of each claim at its request, but may look only long afterwards, when the holder has ended.
func TestRandomTreesKeepClaimsAsTheModelSays(t *testing.T) {
	var kept, freed int
	for seed := range uint64(2000) {
		h, r := newModelHost(), rand.New(rand.NewPCG(seed, 0))
		for range 60 {
			living := slices.DeleteFunc(slices.Clone(h.all[1:]), func(p *modelProcess) bool { return !p.lives })
			if len(living) == 0 {
				break
			}
			switch p, n := living[r.IntN(len(living))], r.IntN(20); {
			case n < 7:
				h.fork(p)
			case n < 8:
				child := h.fork(p)
				child.Group = child.PID
			case n < 9:
				h.setsid(h.fork(p))
			case n < 12:
				h.ask(p, n == 9)
			case n < 17:
				h.exit(p)
			default:
				h.look()
				for _, c := range h.claims {
					keepers := h.keepers(c)
					for _, q := range h.all {
						must, may := h.judge(c, q)
						isCovered := false
						for above := q; above != nil; above = above.creator {
							isCovered = isCovered || slices.Contains(keepers, above.PID)
						}
						if must && len(keepers) == 0 || must && q.isKnown && q.creator.PID == c.Holder.PID && !isCovered || !may && slices.Contains(keepers, q.PID) {
							t.Fatalf("seed %d: the claim of %d since %v is kept by %v, but process %d must: %v, may: %v", seed, c.Holder.PID, c.Since, keepers, q.PID, must, may)
						}
					}
					if len(keepers) > 0 {
						kept++
					} else {
						freed++
					}
				}
			}
		}
	}
	if min(kept, freed) < 1000 {
		t.Errorf("only %d claims were kept, and %d were free", kept, freed)
	}
}

func TestWhichProcessesKeepAClaim(t *testing.T) {
	type scene struct {
		*modelHost
		caller, holder, older *modelProcess
	}
	inOwnGroup := func(p *modelProcess) *modelProcess { p.Group = p.PID; return p }
	for name, c := range map[string]struct {
		play                  func(s scene) *modelProcess
		forScript, forProgram bool
		olderIsTaker          bool
	}{
		"a child that no snapshot has shown": {func(s scene) *modelProcess { return s.fork(s.holder) }, true, true, false},
		"timeout":                            {func(s scene) *modelProcess { return inOwnGroup(s.fork(s.holder)) }, true, false, false},
		"an orphan below timeout": {func(s scene) *modelProcess {
			timeout := inOwnGroup(s.fork(s.holder))
			s.look()
			defer s.exit(timeout)
			return s.fork(timeout)
		}, true, false, false},
		"a server of setsid":              {func(s scene) *modelProcess { p := s.fork(s.holder); s.setsid(p); return p }, false, false, false},
		"the next command of the caller":  {func(s scene) *modelProcess { return s.fork(s.caller) }, false, false, false},
		"a sibling whose script ends":     {func(s scene) *modelProcess { p := s.fork(s.caller); s.look(); s.exit(s.caller); return p }, false, false, false},
		"the child of an older worker":    {func(s scene) *modelProcess { p := s.fork(s.older); s.look(); s.exit(s.older); return p }, false, false, false},
		"the subshell that took the lock": {func(s scene) *modelProcess { return s.older }, true, true, true},
		"the child of that subshell":      {func(s scene) *modelProcess { p := s.fork(s.older); s.look(); s.exit(s.older); return p }, true, true, true},
	} {
		for isScript, keeps := range map[bool]bool{true: c.forScript, false: c.forProgram} {
			s := scene{modelHost: newModelHost()}
			s.caller = s.all[1]
			s.holder = s.fork(s.caller)
			s.older = s.fork(s.holder)
			claim := s.ask(s.holder, isScript)
			if c.olderIsTaker {
				claim.Takers = []ID{idOf(s.older.Stat)}
			}
			var want []int32
			if p := c.play(s); keeps {
				want = []int32{p.PID}
			}
			s.exit(s.holder)
			s.look()
			if got := s.keepers(claim); !slices.Equal(got, want) {
				t.Errorf("%s, script %v: the claim is kept by %v, want %v", name, isScript, got, want)
			}
		}
	}
}

func TestDescendantThatAsksDuringALookKeepsTheOuterClaim(t *testing.T) {
	h := newModelHost()
	outer := h.fork(h.all[1])
	claim, early := h.ask(outer, true), h.snapshot()
	between := h.fork(outer)
	inner := h.fork(between)
	h.ask(inner, false)
	h.picture.Update(early, h.claims)
	h.look()
	h.exit(between)
	h.exit(outer)
	h.look()
	if got := h.keepers(claim); !slices.Equal(got, []int32{inner.PID}) {
		t.Errorf("the claim is kept by %v, want %d", got, inner.PID)
	}
}

// BenchmarkUpdate measures one update and the first keeper of each claim, for holders that have ended. The cost must grow with the sum of the sizes.
func BenchmarkUpdate(b *testing.B) {
	for _, size := range []struct{ holders, holds, children int }{{1, 1, 300}, {1, 5000, 1}, {1, 5000, 300}, {1, 5000, 5000}, {2500, 1, 1}} {
		b.Run(fmt.Sprintf("holders=%d/holds=%d/children=%d", size.holders, size.holds, size.children), func(b *testing.B) {
			h := newModelHost()
			s := &Snapshot{processes: map[int32]procfs.Stat{}, parentOf: map[int32]parentKind{}}
			for range size.holders {
				holder := h.fork(h.all[1])
				for range size.holds {
					h.ask(holder, true)
				}
				for range size.children {
					child := h.fork(holder)
					child.Parent = 1
					s.processes[child.PID], s.parentOf[child.PID] = child.Stat, reapingParent
				}
			}
			b.ReportAllocs()
			for b.Loop() {
				var picture Picture
				picture.Update(s, h.claims)
				for _, c := range h.claims {
					for range picture.Keepers(c) {
						break
					}
				}
			}
		})
	}
}
