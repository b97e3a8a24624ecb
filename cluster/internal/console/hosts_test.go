package console_test

import (
	"testing"

	"github.com/lockerd/lockerd/fsm/schema"
)

func TestSilentHostIsMarkedAndHasAPage(t *testing.T) {
	s := serve(t)
	s.Take("ann", "<n7>", 1, "stuck")
	s.Take("bob", "0ther", 2, "elsewhere")
	s.Apply(schema.NoteHosts{Set: []schema.Host{{Origin: schema.Origin{Host: "<n7>"}, State: schema.HostSilent}}})
	const page = "/console/host?name=%3Cn7%3E"
	s.check("/", "", page, "host silent", "!<n7>")
	s.check("/console/hosts", "", page, "silent", "lockctl forget &#39;&lt;n7&gt;&#39;", "0ther", "!/v1/forget")
	s.check(page, s.Token("admin"), "silent", "/v1/forget", "stuck", "!elsewhere", "!<n7>")
}

func TestPagesSayWhenTheLockOfASilentHostMoves(t *testing.T) {
	s := serve(t)
	s.Apply(schema.Acquire{Owner: "ann", Locks: []string{"db"}, Process: schema.Process{Host: "n7", PID: 1}, Extras: schema.Extras{Failover: 330_000}})
	s.Apply(schema.NoteHosts{Set: []schema.Host{{Origin: schema.Origin{Host: "n7"}, State: schema.HostSilent}}})
	s.check("/console/lock?name=db", "", "host n7 has been silent for", "the lock comes free by itself in 5m")
	s.check("/console/hosts", "", "its locks come free by themselves in 5m")
}

func TestHoldThatNeedsAPersonIsMarked(t *testing.T) {
	s := serve(t)
	s.Take("ann", "n7", 1, "db")
	s.check("/console/lock?name=db", "", "!tag bad")
	s.Apply(schema.Suspend{Fence: 1, By: "root", Context: "job.ckpt", ContextID: "1"})
	s.check("/console/lock?name=db", "", `<span class="tag bad" title="root has saved its job`)
}
