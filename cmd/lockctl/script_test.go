package main

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"

	"github.com/lockerd/lockerd/freezer/checkpoint"
	"github.com/lockerd/lockerd/internal/job"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

func TestMain(m *testing.M) {
	job.AtGate()
	checkpoint.AtStage()
	testscript.Main(testenv.Isolated(noAdminSocket{m}), map[string]func(){"lockctl": func() {
		if d, err := time.ParseDuration(os.Getenv("LOCKCTL_TEST_SILENCE")); err == nil {
			maxSilence = d
		}
		main()
	}})
}

// noAdminSocket keeps the tests away from the admin socket of a real node on this host.
type noAdminSocket struct{ *testing.M }

func (m noAdminSocket) Run() int {
	_ = os.Setenv("LOCKERD_ADMIN", "/nonexistent/admin.sock") // fails only for an invalid name
	return m.M.Run()
}

// TestScripts runs testdata/*.txtar. Each script gets a fakeFreezer as its node.
//
// Commands after [criu] need root and CRIU. If either is missing, these commands are skipped.
// If LOCKERD_REQUIRE_CRIU is set, the test fails instead.
func TestScripts(t *testing.T) {
	criu, missing := checkpoint.Find(t.Context())
	if os.Geteuid() != 0 {
		missing = checkpoint.ErrNoRight
	}
	if missing != nil && os.Getenv("LOCKERD_REQUIRE_CRIU") != "" {
		t.Fatal(missing)
	}
	testscript.Run(t, testscript.Params{
		Dir: "testdata",
		Condition: func(cond string) (bool, error) {
			switch cond {
			case "criu":
				return missing == nil && !testing.Short(), nil
			case "kcmp":
				return testenv.HasKcmp(), nil
			}
			return false, errors.New("unknown condition " + cond)
		},
		Setup: func(env *testscript.Env) error {
			if criu != nil { // the scripts have another HOME, so they may not find CRIU by themselves
				env.Setenv("LOCKERD_CRIU", criu.Path)
			}
			env.Vars = append(env.Vars, testenv.NoConfig)
			socket := filepath.Join(env.WorkDir, "admin")
			env.Setenv("LOCKERD_ADMIN", socket)
			return serveFreezer(socket, env.Defer)
		},
	})
}
