package cluster

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/lockerd/lockerd/cluster/internal/datadir"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/ident"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

// This file has the tests of a host's reboot.

// TestRebootEndsHoldsOfTheOldBoot restarts a node under other boot ids of its machine. The
// holds and waits of processes from earlier boots end, and all others stay.
func TestRebootEndsHoldsOfTheOldBoot(t *testing.T) {
	testenv.Slow(t)
	f := newFarm(t, 1, func(c *Config) { c.machine = &datadir.Machine{Name: "m1", Boot: "b1"} })
	n := f.nodes[0]
	restart := func(name, boot string) {
		t.Helper()
		must(t, n.Close(t.Context()))
		f.confs[0].machine = &datadir.Machine{Name: name, Boot: boot}
		n = f.start(0)
	}
	pid := int32(os.Getpid()) // a living process; the holds below name it with different boot ids
	hold := func(lock, boot string, auto bool) {
		t.Helper()
		p := schema.Process{Host: "h", PID: pid, Start: 1, Boot: boot}
		res := n.mustAcquire(t, schema.Acquire{Owner: lock, Locks: []string{lock}, Block: true, Process: p, Autounlock: auto}, func(schema.Event) {})
		if res.Code != schema.Granted {
			t.Fatalf("%s: got %+v, want granted", lock, res)
		}
	}
	held := func() (list []string) {
		table, err := n.Table(t.Context(), false)
		must(t, err)
		for _, h := range table.Holds {
			list = append(list, h.Owner)
		}
		for _, w := range table.Waits {
			list = append(list, "wait of "+w.Request.Owner)
		}
		slices.Sort(list)
		return list
	}
	awaitHeld := func(what string, want ...string) {
		t.Helper()
		slices.Sort(want)
		if err := waitUntil(what, func() bool { return slices.Equal(held(), want) }); err != nil {
			t.Fatalf("%v: held %q, want %q", err, held(), want)
		}
	}

	hold("own", "b1", true)
	hold("container", "b1/4026532999", true)
	hold("unbound", "b1", false)
	hold("other", "b9/"+ident.HostNamespace, true)
	hold("old", "", true)
	n.mustAcquire(t, schema.Acquire{Owner: "waiter", Locks: []string{"other"}, Block: true, Process: schema.Process{Host: "h", PID: pid, Boot: "b1"}, Autounlock: true}, func(schema.Event) {})
	all := []string{"container", "old", "other", "own", "unbound", "wait of waiter"}

	// The program restarts, but the machine does not. Nothing ends. The new hold z1 shows that
	// the node has written an entry since the restart. The holds z2 to z4 below do the same.
	restart("m1", "b1")
	hold("z1", "", false)
	awaitHeld("restart of the program", append(slices.Clone(all), "z1")...)
	_, err := n.Submit(t.Context(), schema.Release{Owner: "z1", Locks: []string{"z1"}})
	must(t, err)

	restart("m1", "b2")
	left := []string{"old", "other", "unbound"}
	awaitHeld("reboot", left...)
	// A request of the old boot that comes late ends at once. One of the new boot stays.
	hold("late", "b1", true)
	hold("next", "b2", true)
	awaitHeld("a late request of the old boot", append([]string{"next"}, left...)...)

	// On another machine, the boot ids of the first one do not count as ended.
	restart("m2", "b3")
	hold("z2", "", false)
	hold("of-m1", "b2", true)
	awaitHeld("another machine", "next", "unbound", "of-m1", "old", "other", "z2")

	// On an unknown machine, nothing ends. Then machine m2 reboots, and only the holds of m2's
	// earlier boots end.
	restart("", "")
	hold("z3", "", false)
	awaitHeld("unknown machine", "next", "unbound", "of-m1", "old", "other", "z2", "z3")
	restart("m2", "b4")
	hold("z4", "", false)
	hold("of-b3", "b3", true) // ends at once, because b3 is over
	awaitHeld("reboot of the other machine", "next", "unbound", "of-m1", "old", "other", "z2", "z3", "z4")

	if _, err := n.Anchor(schema.Process{Host: "h", PID: pid, Boot: "b3"}, 1, func() {}); err != errOtherHost {
		t.Errorf("an anchor of an earlier boot: got %v, want %v", err, errOtherHost)
	}
}

// TestAgentRebootEndsHoldsOfTheOldBoot restarts an agent under other boot ids of its machine.
// The machine and its boot ids are all that an agent keeps on disk.
func TestAgentRebootEndsHoldsOfTheOldBoot(t *testing.T) {
	testenv.Slow(t)
	f := newFarm(t, 1)
	server := f.nodes[0]
	held := func() (list []string) {
		table, err := server.Table(t.Context(), false)
		must(t, err)
		for _, h := range table.Holds {
			list = append(list, h.Owner)
		}
		return list
	}
	agent := func(dir, boot string, meanwhile func(*Node)) {
		t.Helper()
		a, err := Open(t.Context(), Config{
			Name: "agent", Version: "test", Agent: true, DataDir: dir, machine: &datadir.Machine{Name: "m", Boot: boot},
			Join: []string{f.confs[0].Gossip}, Gossip: testenv.FreeAddress(t), Processes: OpenKernel, Logger: testLogger("agent"),
		})
		must(t, err)
		meanwhile(a)
		must(t, a.Close(t.Context()))
	}
	hold := func(lock, boot string) func(*Node) {
		return func(a *Node) {
			t.Helper()
			p := schema.Process{Host: "h", PID: int32(os.Getpid()), Start: 1, Boot: boot}
			res := a.mustAcquire(t, schema.Acquire{Owner: lock, Locks: []string{lock}, Process: p, Autounlock: true}, func(schema.Event) {})
			if res.Code != schema.Granted {
				t.Fatalf("%s: got %+v, want granted", lock, res)
			}
		}
	}
	dir := filepath.Join(t.TempDir(), "made")
	agent(dir, "b1", hold("first", "b1"))
	agent(dir, "b1", hold("second", "b1"))
	if got := held(); !slices.Equal(got, []string{"first", "second"}) {
		t.Fatalf("held %q, want first and second", got)
	}
	agent(dir, "b2", func(*Node) {
		if err := waitUntil("all holds to end after the reboot", func() bool { return len(held()) == 0 }); err != nil {
			t.Fatalf("%v: held %q, want none", err, held())
		}
	})

	// An agent also works without a data directory, and with one that it cannot use.
	file := filepath.Join(t.TempDir(), "file")
	must(t, os.WriteFile(file, nil, 0o600))
	for i, dir := range []string{"", file} {
		agent(dir, "b3", hold(fmt.Sprint("without", i), "b3"))
	}
	damaged := t.TempDir()
	must(t, os.WriteFile(filepath.Join(damaged, datadir.AgentFile), []byte("{"), 0o600))
	agent(damaged, "b3", hold("damaged", "b3"))
	agent(damaged, "b4", func(*Node) { // the damaged file was replaced, so the agent remembers the boot b3
		if err := waitUntil("the hold of the earlier boot to end", func() bool { return !slices.Contains(held(), "damaged") }); err != nil {
			t.Fatalf("%v: held %q", err, held())
		}
	})
}

func TestRebootEndsHoldsWithOutsideWork(t *testing.T) {
	f := newFarm(t, 1, func(c *Config) { c.machine = &datadir.Machine{Name: "m1", Boot: "b1"} })
	n := f.nodes[0]
	holds := func() []*schema.Hold {
		table, err := n.Table(t.Context(), false)
		must(t, err)
		return table.Holds
	}
	p := schema.Process{Host: "h", PID: int32(os.Getpid()), Start: 1, Boot: "b1"}
	var fence schema.Fence
	for i, lock := range []string{"running", "stranded"} {
		fence = n.mustAcquire(t, schema.Acquire{Owner: lock, Locks: []string{lock}, Process: p, Autounlock: true}, func(schema.Event) {}).Fence
		must(t, waitUntil("the note", func() bool {
			_, err := n.Submit(t.Context(), schema.NoteOutside{Owner: lock, Fence: fence, Turn: 1, Text: "container db"})
			return err == nil && holds()[i].Details().Outside != ""
		}))
	}
	_, err := n.Submit(t.Context(), schema.ProcessGone{Process: p, Fences: []schema.Fence{fence}})
	must(t, err)
	if left := holds(); len(left) != 2 || !left[1].Stranded() {
		t.Fatalf("got the holds %+v, want a running and a stranded one", left)
	}
	must(t, n.Close(t.Context()))
	f.confs[0].machine = &datadir.Machine{Name: "m1", Boot: "b2"}
	n = f.start(0)
	must(t, waitUntil("the end of both holds", func() bool { return len(holds()) == 0 }))
}
