package view

import (
	"testing"

	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/fact"
)

// killPod returns the hold of a job with files, whose end the ties have proved.
func (c *crowd) killPod(boot string) *schema.Hold {
	pod, owner := schema.Process{Host: "pod", PID: 1, Boot: boot + "/7"}, "ann-"+boot
	f := c.fromNode(schema.Acquire{Owner: owner, Locks: []string{"volume"}, Mode: schema.Shared, Process: pod, Autounlock: true}).Fence
	c.do(schema.NoteWarning{Owner: owner, Fence: f, Turn: 1, Writes: &fact.Writes{Kind: fact.WritesNamed}})
	c.do(schema.NoteGone{Ask: c.Hold(f).Ask, Grace: 1})
	c.Apply(schema.Entry{Now: c.Now() + 2})
	return c.Hold(f)
}

// The kernel reuses the numbers of pid namespaces, so no host need be in doubt.
func TestRestartedPodHearsOfItsPredecessor(t *testing.T) {
	c := emptyCrowd(t, 0)
	p := c.killPod("b").Process
	got := Obstacles(&c.Machine.View, c.Now(), []Concern{{Lock: "volume"}, {Host: p.Host, Boot: p.Boot}})[0]
	if len(got) != 1 || got[0].Writes.Gone == 0 {
		t.Errorf("got %+v, want the killed job's hold", got)
	}
}

func TestKilledPodOfAnotherHostHidesNoPredecessor(t *testing.T) {
	c := emptyCrowd(t, 0)
	c.killPod("a")
	h := c.killPod("b")
	got := Obstacles(&c.Machine.View, c.Now(), []Concern{{Lock: "volume"}, {Host: h.Process.Host, Boot: h.Process.Boot}})[0]
	if len(got) != 2 || got[1].Fence != uint64(h.Fence) || got[1].Writes.Gone == 0 {
		t.Errorf("got %+v, want the holds of both killed jobs", got)
	}
}
