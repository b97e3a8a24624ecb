package explain

import (
	"regexp"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/rules/fact"
)

func TestSilentGuestDoesNotPromiseAFreeLock(t *testing.T) {
	for under, want := range map[uint64]string{0: "; the lock comes free by itself", 7: "; this hold gives way by itself"} {
		h := api.Hold{Host: "w1", Under: under, Failover: 8000, Doubt: &api.Doubt{State: api.HostSilent}}
		if got := Doubt(h).String(); !strings.HasSuffix(got, want) {
			t.Errorf("under %d: got %q, want the end %q", under, got, want)
		}
	}
}

func TestAStrandedHoldKeepsItsAdviceOnASilentHost(t *testing.T) {
	h := api.Hold{Host: "c1", Lock: "db", Fence: 7, Stranded: true, KeptBy: "container a", Pinned: true, Doubt: &api.Doubt{State: api.HostSilent}}
	for _, want := range []string{"container a may still run", "lockctl forget c1", "docker stop", "lockctl break --now --fence 7 db"} {
		if got := Wait(h); !strings.Contains(got, want) {
			t.Errorf("%q lacks %q", got, want)
		}
	}
}

// The program has ended, so "if the job has ended" would lead its user to break the lock of a working child.
func TestAdviceNamesTheChildThatKeepsAHold(t *testing.T) {
	h := api.Hold{Host: "c1", Lock: "db", Fence: 7, KeptBy: KeptByChild, KeptFor: api.KeptForChild, Doubt: &api.Doubt{State: api.HostUnwatched}}
	got := Doubt(h).String()
	warning, _, hasCommand := strings.Cut(got, "lockctl break --now --fence 7 db")
	if !hasCommand || !strings.Contains(warning, "a child of it may still work on c1") {
		t.Errorf("got %q, want a warning of the child, and then the command", got)
	}
}

// After a plain break, the cluster waits for an answer that a killed guest never gives.
func TestAdviceForAKilledGuestDoesNotWait(t *testing.T) {
	silent, unwatched := &api.Doubt{State: api.HostSilent}, &api.Doubt{State: api.HostUnwatched}
	for _, h := range []api.Hold{
		{Doubt: silent},
		{Doubt: silent, Pinned: true, Failover: 1},
		{Doubt: silent, KeptFor: api.KeptForChild},
		{Doubt: unwatched},
		{Doubt: unwatched, KeptFor: api.KeptForChild},
		{Unsure: "w1 cannot tell"},
	} {
		h.Lock, h.Fence, h.Under, h.NeedsPerson = "db", 7, 6, h.Doubt != unwatched
		if got := Doubt(h).String(); !strings.HasSuffix(got, "lockctl break --now --fence 7 db") {
			t.Errorf("got %q", got)
		}
	}
}

func TestAdviceForADeadPodBeginsWithTheFileServer(t *testing.T) {
	for _, h := range []api.Hold{
		{Failover: 1000, Pinned: true, PinKind: "writes", PinnedBy: "any words", Writes: &api.Writes{Kind: "seen"}},
		{Writes: &api.Writes{Kind: "named"}},
	} {
		for _, doubt := range []*api.Doubt{{State: api.HostSilent}, {State: api.HostUnwatched}, nil} {
			h.Host, h.Doubt, h.NeedsPerson = "pod", doubt, true
			before, _, _ := strings.Cut(Doubt(h).String(), "lockctl")
			condition, _, advisesSync := strings.Cut(before, "run sync")
			if !advisesSync || !strings.Contains(condition, "file server") {
				t.Errorf("%+v: got %q", h, Doubt(h).String())
			}
		}
	}
}

// A plain break would wait for the container too.
func TestAdviceFreesTheLockOfACutShortJobWithAContainer(t *testing.T) {
	h := api.Hold{Host: "c1", Lock: "db", Fence: 7, Standing: api.StandingCutShort, KeptBy: "container a", Outside: true}
	if got := Doubt(h).String(); !strings.HasSuffix(got, "lockctl break --now --fence 7 db") {
		t.Errorf("got %q, want a forced break", got)
	}
}

// No record of a host belongs to such a hold, so it has no api.Doubt.
func TestAdviceForAHoldWithoutAHostHasNoGap(t *testing.T) {
	for _, h := range []api.Hold{
		{Standing: api.StandingStopped},
		{Standing: api.StandingCutShort},
		{Standing: api.StandingCutShort, Outside: true},
		{Standing: api.StandingUnconfirmed},
		{Stranded: true, KeptBy: "container a"},
		{KeptFor: api.KeptForChild},
		{KeptFor: string(fact.KeptWrites)},
		{Ending: &api.Ending{Cause: "broken", By: "ann", Late: true}},
		{Pinned: true},
	} {
		h.Lock, h.Fence, h.Owner = "db", 7, "ann"
		for _, text := range []string{Doubt(h).String(), Wait(h), whyOf(h)} {
			if regexp.MustCompile(`\bon [ ,;]|lockctl forget '`).MatchString(text) {
				t.Errorf("got %q", text)
			}
		}
	}
}
