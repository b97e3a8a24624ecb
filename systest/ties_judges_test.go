package systest

import (
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testhost"
	"github.com/lockerd/lockerd/internal/test/testwait"
)

// The link of the host has a small MTU, which lowers the usual mark of a tie.
func TestOnlyTheEndOfAKilledProgramsChildFreesItsLock(t *testing.T) {
	f := newTieFarm(t, 3)
	if f == nil {
		return
	}
	f.asRoot(f.host, `ip link set "$(ip -o route get "$1" | sed 's/.* dev //; s/ .*//')" mtu 1100`, f.servers[0].Host)
	var parents []*deskProgram
	for language := range f.services {
		parents = append(parents, f.startService(language, "parent", language))
	}
	for _, p := range parents {
		p.kill()
	}
	for language := range f.services {
		// A waiter on the same host reports the death of the parent.
		err := f.host.Run(testhost.AsUser(t.Context(), `lockersh --lock "$1" --timeout 3 true`, language))
		if err == nil {
			t.Errorf("a job has run beside the child of the %s program", language)
		}
		testwait.Within(t, time.Minute, "the reason for "+language, func() error {
			return f.host.Run(testhost.AsUser(t.Context(), `lockctl why "$1" | grep -q 'child or daemon'`, language))
		})
	}
	// By now, only the ties have spoken for the host for longer than a silent host gets.
	const forget = `lockctl forget --silent-for 1s; lockctl forget "$1" 2>&1 | tee /dev/stderr | grep -q 'keeps a tie open'`
	f.asRoot(f.servers[0].Machine, forget, f.holds()[0].Host)
	f.awaitHolds("go", "python")
	for _, p := range parents {
		p.input.Close()
	}
	f.awaitHolds()
}

func TestAProgramWithoutNodeTieAndLeaseIsWarnedOnce(t *testing.T) {
	testenv.NeedProgram(t, "socat")
	f := newTieFarm(t, 1)
	if f == nil {
		return
	}
	proxy := startDeskProgram(rootShell(t, f.host), `echo; exec socat TCP-LISTEN:2002,bind=127.0.0.1,fork TCP:$1:1751`, f.servers[0].Host)
	defer proxy.kill()
	f.asRoot(f.host, `until ss -Hltn sport 2002 | grep -q .; do sleep 0.05; done`)
	for language, path := range f.services {
		for _, c := range []struct {
			variable, mode string
			warnings       int
		}{
			{"IPCLOCKER_HOST=127.0.0.1:2002", "twice", 1},
			{"IPCLOCKER_HOST=127.0.0.1:2002", "leased", 0},
			{"DIRECT=1", "twice", 0},
		} {
			var said strings.Builder
			program := testhost.AsUser(limited(t, time.Minute), `exec env "$@"`, c.variable, path, c.mode, language)
			program.Stderr = &said
			must(t, f.host.Within(program.Run))
			namesRemedy := strings.Contains(strings.ToLower(said.String()), "lease") && strings.Contains(said.String(), "proxy")
			if strings.Count(said.String(), "\n") != c.warnings || c.warnings > 0 && !namesRemedy {
				t.Errorf("%s, %s with %s: got %q, want %d warnings", language, c.mode, c.variable, &said, c.warnings)
			}
		}
	}
}
