package fsm

import (
	"testing"

	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/request"
)

func TestOnlyASuccessClosesAnEarlierTimeout(t *testing.T) {
	for _, end := range []string{"quits", "lost", "signalled"} {
		for last, want := range map[string]uint64{"vanishes": 1, "releases": 1, "succeeds": 0} {
			story := "a asks other, b asks bare unnamed, b " + end + ", a succeeds, c asks bare unnamed, c " + last
			before, got := openAfter(t, 15, story), openAfter(t, 16, story)
			if before != 0 || got != want {
				t.Errorf("%s: %d failures are open in format 15 and %d in format 16, want 0 and %d", story, before, got, want)
			}
		}
	}
}

func (b *jobBench) refuse(name, lock string) {
	c := new(callRequest("", name, lock)).GiveUp(schema.Ask{}, 0)
	c.Exit = schema.Unstarted(request.StatusRefusedLine)
	b.now += 10
	b.do(c)
	b.now += 10
}

func TestSuccessClosesARefusedLineWithoutLocks(t *testing.T) {
	for format, want := range map[uint64]string{15: "refused-line:ann::1", 16: ""} {
		b := newJobBench(t, format)
		b.refuse("backup", request.RefusedLineLock)
		stranger := callRequest("dump", "backup", "db")
		stranger.Owner = "h_1_bob"
		b.run(stranger, 0, schema.Exited(0))
		b.run(callRequest("dump", "other", "db"), 0, schema.Exited(0))
		b.wantOpen("refused-line:ann::1")
		b.run(callRequest("dump", "backup", "db"), 0, schema.Exited(0))
		b.wantOpen(want)
		if left := b.m.Results(request.RefusedLineLock); want == "" && len(left) > 0 {
			t.Errorf("monitors would wait for a success of %+v", left[0])
		}
	}
}

func TestImpliedNameClosesOnlyARefusedLineOfAnotherProgram(t *testing.T) {
	b := newJobBench(t, schema.LatestFormat)
	vacuum := callRequest("vacuum", "db", "db")
	vacuum.ImpliedName, vacuum.Call.Digest = true, 8
	b.refuse("db", "db")
	b.run(callRequest("vacuum", "db", "other"), 0, schema.Exited(0))
	b.wantOpen("db:ann::1")
	b.run(vacuum, 0, schema.Exited(0))
	b.wantOpen("")
	b.wantExpected("db:vacuumdb:true", "other:db:true")

	b.run(callRequest("backup", "db", "db"), 0, schema.Exited(1))
	b.refuse("db", "db")
	b.run(vacuum, 0, schema.Exited(0))
	b.wantOpen("db:ann::1")
}
