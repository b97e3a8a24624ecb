package systest

import (
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testhost"
	"github.com/lockerd/lockerd/internal/test/testwait"
)

// The waiters run on the programs' host, so they report each death with DEAD_PID.
func TestAKillDuringAnOutageLeavesTheLockToTheChild(t *testing.T) {
	f := newTieFarm(t, 1)
	if f == nil {
		return
	}
	awaitLatestFormat(t, f.Farm)
	untied := startDeskProgram(nobodyShell(t, f.host), `exec lockersh --lock untied --exec -- sh -c 'echo held; exec cat'`)
	programs := []*deskProgram{untied}
	for language := range f.services {
		programs = append(programs, f.startService(language, "parent", language))
	}
	server := f.servers[0]
	server.Kill()
	for _, p := range programs {
		p.kill()
	}
	must(t, server.Start())
	must(t, server.AwaitReady(limited(t, time.Minute)))

	// A holder that never had ties needs no more than the report.
	must(t, f.host.Run(testhost.AsUser(t.Context(), `lockersh --lock untied --timeout 30 true`)))
	for language := range f.services {
		testwait.Within(t, time.Minute, "the reason for "+language, func() error {
			err := f.host.Run(testhost.AsUser(t.Context(), `lockersh --lock "$1" --try true`, language))
			if err == nil {
				t.Fatalf("a job has run beside the child of the %s program", language)
			}
			const why = `lockctl why "$1" | tee /dev/stderr | grep -q 'a child of it may still work.*lockctl break --now --fence'`
			return f.host.Run(testhost.AsUser(t.Context(), why, language))
		})
	}
	f.awaitHolds("go", "python")
}
