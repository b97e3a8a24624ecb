package fsm

import "testing"

// The steps are those of playPool.
func TestRoundsAndFirstWaiters(t *testing.T) {
	const filler = " p take=1 notice=50 preempt=9000 priority=-5; "
	for name, steps := range map[string]string{
		"a colleague is next beside a training": "slots p 8 fair; c1 p take=6; a9; b1; -a1; = c1 a2 b1",
		"a round ends beside a notebook":        "slots p 2 fair; b1; a20; b1; -a1; -a2; -a3; -a4; -a5; -a6; -a7; -a8; -a9; = b1 b2",
		"no turn soon after a long wait":        "slots p 2 fair; a2; b2; a30; tick now=9000; -a1; -a2; -a3; -a4; -a5; -a6; -a7; -a8; -a9; -a10; -a11; -a12; = b1 a13; tick now=20000; -a13; -a14; -a15; -a16; -a17; = b1 b2",
		"a nested request takes a turn back":    "slots p 2 fair; b1; a20; b1 p take=2; -a1; -a2; -a3; -a4; -a5; -a6; -a7; -a8; -a9; = b1; b1 p take=1 inside=1; -a10; = b1 b3",
		"a round closes no cycle":               "slots p 2 fair; b1; a1 x; a20 p take=1 inside=2; b1 p,x amounts=2,0; -a2; -a3; -a4; -a5; -a6; -a7; -a8; -a9; -a10; -a11; -a12; = b1 a1 a13",
		"fillers wait for ordinary jobs":        "slots p 2 fair; a4; f2" + filler + "-a1; -a2; = a3 a4; -a3; = a4 f1",
		"fillers take turns":                    "slots p 2 fair; f9" + filler + "g1" + filler + "-f1; = f2 g1",
		"a large job at a cap":                  "slots p 4 cap=2; a2; a1 p take=2; a3; -a1; b1; = a2 b1; -a2; = b1 a3",
		"a large job beside a nested sweep":     "slots p 4 cap=2; a1 x; a2 p take=1 inside=1; a1 p take=2; a3 p take=1 inside=1; -a2; -a3; = a1 a4",
		"nested in the capped pool":             "slots p 4 cap=2; a1; a1 p take=2; a1 p take=1 inside=1 try; = a1 a3",
		"nested through another lock":           "slots p 4 cap=2; a1; a1 x; a1 p take=2; a1 p take=1 inside=2; = a1 a2; a1 x inside=1; = a1 a2 a4",
		"the first waiter needs the outer lock": "slots p 4 cap=1; a1 x; a1 p,x amounts=1,0; a1 p take=1 inside=1; = a1 a3",
		"a standby needs no room":               "slots p 4 cap=2; a2 p,x amounts=1,0; a1; = a1 a3",
		"a long sweep for any host":             "slots p 4 cap=2; slots q 2 cap=2; c1 q take=2; a270 p,q take=1; b1; = c1 a1 a2 b1",
		"an upgrade":                            "new; format 13; slots p 4 cap=2; slots q 2 cap=2; c1 q take=2; a5 p,q take=1; b1; = c1 a1 a2; format 14; = c1 a1 a2 b1",

		// These results are the price of the rules.
		"a smaller portion lets a job pass nested ones": "slots p 2 fair; c1; a1 x; a2 p take=1 inside=2; b1 p,x amounts=1,0; -a2; = c1 a1; -c1; = a1 a3",
		"a round lets a large job stop the pool":        "slots p 2 fair; b1; a20; b1 p take=2; -a1; -a2; -a3; -a4; -a5; -a6; -a7; -a8; -a9; = b1",
		"a large job stops its user's later ones":       "slots p 4 cap=2; a1; a1 p take=2; a1; = a1",
	} {
		t.Run(name, func(t *testing.T) { playPool(t, steps) })
	}
}

func TestACycleTakesBackExtraTurns(t *testing.T) {
	// A round has admitted b2, which needs the slot of the notebook b1. So one slot is idle.
	const turn = "slots p 2 fair; b1; c1 x; a20; b1 p take=2; -a1; -a2; -a3; -a4; -a5; -a6; -a7; -a8; -a9; = b1 c1; "
	for name, steps := range map[string]string{
		"the request is not refused": "b1 p take=1 inside=1 nodeadlock; ? queued ticket; = b1 c1 a10; -a10; = b1 c1 b3",
		"through another lock":       "c1 p take=1 inside=2; = b1 c1; b1 x inside=1; ! waits for; = b1 c1 a10",
		"a refusal moves nobody":     "b1 p take=2 inside=1 nodeadlock; ? deadlock; = b1 c1; -b1; = c1 b2",
		"a repeat closes the cycle":  "c1; acquire p take=1 owner=c2 inside=1; ! waits for; = b1 c1 a10",
		"a return closes the cycle":  "pause host h; c1 p take=1 inside=2 host=h pid=1; b1 x inside=1; unpause host h; = b1 c1; find; ! deadlock; = b1 c1 a10",
	} {
		t.Run(name, func(t *testing.T) { playPool(t, turn+steps) })
	}
}

// The first job of b never ends, so only a round can admit the second one. Its priority delays its arrival by a minute.
func TestARoundWaitsForANegativePriority(t *testing.T) {
	const round = "slots p 2 fair; b1; a30; b1 p take=1 priority=-1; -a1; -a2; -a3; -a4; -a5; -a6; -a7; -a8; -a9; -a10; -a11; = b1 a12; "
	playPool(t, round+"tick now=70000; -a12; -a13; -a14; -a15; -a16; -a17; = b1 b2")
}

// Each story has another end in format 14, whose logs must replay.
func TestNestedRequestsInPools(t *testing.T) {
	const (
		choice = "slots p 8 cap=4; slots q 4; b1 q,x amounts=2,0; a1 p,x amounts=4,0; a1 p,q take=3; b1 q take=1 inside=1; "
		sweep  = "slots p 4 cap=2; a1 x; a2 p take=1 inside=1; a1 p take=2; a3 p take=1 inside=1; b1 p take=1 id=1 notice=50; "
		part   = "p take=1 id=1 notice=50 outer=1 "
		parts  = sweep + "b2 " + part + "fence=4 inside=4; "
		deeper = sweep + "b1 " + part + "fence=4 inside=4; b2 " + part + "fence=5 inside=4,5; "
		step   = "b1 p take=1 inside=1 nodeadlock; "
	)
	for name, c := range map[string]struct{ steps, before, after string }{
		"a waiter with a choice":     {choice, "= b1", "= b1 a2 b2"},
		"a waiting part":             {parts, "-a2; -a3; = a1 b1 b2 a5 a6", "-a2; -a3; = a1 b1 b2 a4"},
		"a waiting part of a part":   {deeper, "-a2; -a3; = a1 b1 b2 b3 a5 a6", "-a2; -a3; = a1 b1 b2 b3 a4"},
		"a deferred waiter can pass": {"slots p 2 fair; b1 x; b1 p take=1 inside=1; a2 p,x amounts=1,0; " + step, "? deadlock", "? queued; find; ! deadlock; -b2; = b1 b3"},
	} {
		t.Run(name, func(t *testing.T) {
			playPool(t, c.steps+c.after)
			playPool(t, "new; format 14; "+c.steps+c.before)
		})
	}
	t.Run("an upgrade", func(t *testing.T) {
		playPool(t, "new; format 14; "+choice+"format 15; = b1 a2 b2")
		playPool(t, "new; format 14; "+parts+"format 15; -a2; -a3; = a1 b1 b2 a4")
	})
}

func TestDeadlocksOfDeferredWaiters(t *testing.T) {
	// The nested request of b fits beside c1 and a1, but it is deferred behind a2. It joins the line only if b2 ends.
	const queue, nested = "slots p 9 fair; b1 x; b1 p take=3; c1 p,x amounts=1,0; a2 p,x amounts=3,0; ", "b1 p take=1 inside=1 nodeadlock; "
	for name, steps := range map[string]string{
		"a hold can end":            queue + nested + "? queued; -b2; = b1 b3",
		"no hold can end":           queue + "b1 x inside=2; " + nested + "? deadlock",
		"the last hold gets stuck":  queue + nested + "! waits for; b1 x inside=2; ? waits for",
		"behind its user's own job": "slots p 2 fair; b1 x; b2 p take=1 inside=1; b1 p,x amounts=1,0; b1 p take=2 inside=1 nodeadlock; ? deadlock",
	} {
		t.Run(name, func(t *testing.T) { playPool(t, steps) })
	}
}
