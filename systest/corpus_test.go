package systest

import (
	"fmt"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/txtar"

	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testhost"
)

// corpusStride is the distance between the lines that a sample runs in one mode.
const corpusStride = 11

// corpusSample has the scripts with Docker that run unless jobsEnv says "all".
var corpusSample = []string{"cli/run-with-input", "cli/smoke-check", "sdk/run.py", "dockerode/exec-with-input.js"}

// A corpusMode is a way to call lockersh in testdata/corpus/run.sh, and the mode without lockersh that must give
// the same result.
type corpusMode struct{ name, reference string }

var corpusModes = []corpusMode{{"plain", "alone"}, {"joined", "alone"}, {"log", "collected"}, {"docker", "alone"}}

// TestACommandDoesTheSameUnderLockersh compares the output, the status, the files and the containers of each
// command in testdata/corpus, alone and under lockersh.
func TestACommandDoesTheSameUnderLockersh(t *testing.T) {
	needEngines(t)
	for _, name := range []string{"/usr/bin/docker-compose", "node", "perl", "make", "curl"} {
		testenv.NeedProgram(t, name)
	}
	if os.Getenv("SYSTEST_DOCKERODE") == "" {
		testenv.Missing(t, "dockerode")
	}
	t.Parallel()
	if !inside(t, syscall.CLONE_NEWNET) {
		return
	}
	f := dockerEngine.newFarm(t)
	f.asRoot(f.host, `cp -r "$1" /run/corpus; cp "$2" /run/bin; cp -r "$3" /run/dockerode
chmod -R a+rX /run/corpus /run/dockerode /run/bin/lockersh-docker
mkdir -m 1777 /run/lock /run/corpus-work; mount -n -t tmpfs none /dev/shm`,
		must1(filepath.Abs("testdata/corpus"))(t), lockersh+"-docker", os.Getenv("SYSTEST_DOCKERODE"))
	all := os.Getenv(jobsEnv) == "all"
	t.Run("commands", func(t *testing.T) { f.compareCommands(t, all) })
	t.Run("docker", func(t *testing.T) { f.compareDockerScripts(t, all) })
}

// observe runs a line as the ordinary user, and returns the report of run.sh.
func (f *jobFarm) observe(t *testing.T, line, mode string) string {
	t.Helper()
	cmd := testhost.AsUser(limited(t, 90*time.Second), `exec bash /run/corpus/run.sh "$@"`, line, mode, "corpus")
	cmd.WaitDelay = time.Second
	var report []byte
	err := f.host.Within(func() (err error) {
		report, err = cmd.CombinedOutput()
		return err
	})
	if err != nil {
		t.Fatalf("%s, %s: %v\n%s", line, mode, err, report)
	}
	return string(report)
}

var (
	corpusLine  = regexp.MustCompile(`(?m)^(?:(refused) )?([^#\n].*)$`)
	wordRefusal = regexp.MustCompile(`(?m)^%Error: .* may be meant for a shell: .* put (--.*) before the command;`)
)

// compareCommands runs a sample of the lines in each mode, or all.
func (f *jobFarm) compareCommands(t *testing.T, all bool) {
	text := must1(os.ReadFile("testdata/corpus/commands.txt"))(t)
	for i, match := range corpusLine.FindAllStringSubmatch(string(text), -1) {
		mark, line := match[1], match[2]
		references := map[string]string{}
		for m, mode := range corpusModes {
			if !all && m != i%corpusStride {
				continue
			}
			if references[mode.reference] == "" {
				references[mode.reference] = f.observe(t, line, mode.reference)
			}
			want, got := references[mode.reference], f.observe(t, line, mode.name)
			if strings.HasPrefix(want, "status 127") {
				t.Fatalf("%s does not work without lockersh:\n%s", line, want)
			}
			if mode.name == "joined" && mark == "refused" {
				advice := wordRefusal.FindAllStringSubmatch(got, -1)
				if len(advice) != 1 {
					t.Errorf("%s gets no refusal with a spelling:\n%s", line, got)
					continue
				}
				got = f.observe(t, strings.Replace(line, "@ ", "@ "+advice[0][1]+" ", 1), mode.name)
			}
			if got != want {
				t.Errorf("%s\n=== %s\n%s=== %s\n%s", line, mode.reference, want, mode.name, got)
			}
		}
	}
}

func (f *jobFarm) compareDockerScripts(t *testing.T, all bool) {
	files := must1(txtar.ParseFile("testdata/corpus/docker.txtar"))(t).Files
	composes := []string{"/usr/bin/docker-compose"}
	if newer := os.Getenv("SYSTEST_COMPOSE"); newer != "" && all {
		f.asRoot(f.host, `install "$1" /run/corpus/compose`, newer)
		composes = append(composes, "/run/corpus/compose")
	}
	for _, file := range files[1:] {
		if !all && !slices.Contains(corpusSample, file.Name) {
			continue
		}
		t.Run(file.Name, func(t *testing.T) {
			script := string(file.Data)
			program, isProgram := map[string]string{".py": "python3", ".js": "node"}[path.Ext(file.Name)]
			if !isProgram {
				program, script = "sh -e", string(files[0].Data)+script
			}
			f.asRoot(f.host, `printf %s "$1" >/run/corpus/docker-case; chmod 644 /run/corpus/docker-case`, script)
			for i, compose := range composes {
				if i > 0 && path.Dir(file.Name) != "compose" {
					break
				}
				line := fmt.Sprintf("compose=%s @ %s /run/corpus/docker-case", compose, program)
				want := f.observe(t, line, "alone")
				if !strings.HasPrefix(want, "status 0\n") {
					t.Fatalf("%s does not work without lockersh:\n%s", line, want)
				}
				if got := f.observe(t, line, "docker"); got != want {
					t.Errorf("%s\n=== alone\n%s=== docker\n%s", line, want, got)
				}
			}
		})
	}
}
