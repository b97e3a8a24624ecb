package systest

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/txtar"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/systest/farm"
)

// A flockLine is an entry of testdata/flock.txtar, which explains the format.
type flockLine struct {
	name, script string
	flock        string                     // the status and the state of the lock, as in "1 held"
	ours         map[string]flockDifference // by program; none if it does the same as flock
	needsRoot    bool
}

type flockDifference struct {
	end       string   // like flockLine.flock; "-" if the line is not for this program
	differing []string // the further results that differ
	reason    string
}

// flockRivals translate a script of flock.
var flockRivals = map[string]func(string) string{
	"dflock": func(script string) string { return strings.ReplaceAll(script, "flock ", "dflock ") },
	"lockersh": func(script string) string {
		return lockFileWord.ReplaceAllString(strings.ReplaceAll(script, "flock ", "lockersh "), "--lock $0")
	},
}

var lockFileWord = regexp.MustCompile(`\$+LOCK\b`)

var (
	flockHeader     = regexp.MustCompile(`^# flock: (\d+ (?:free|held))\n((?:# \w+: .+\n)*)(# needs root\n)?[^#]`)
	flockAcceptance = regexp.MustCompile(`^# (lockersh|dflock): (?:-|(\d+ (?:free|held))((?: stdout)?(?: stderr)?(?: files)?): (.+))\n$`)
)

func readFlockLines(t *testing.T) (lines []flockLine, tools []txtar.File) {
	var prelude string
	for _, file := range must1(txtar.ParseFile("testdata/flock.txtar"))(t).Files {
		text := string(file.Data)
		m := flockHeader.FindStringSubmatch(text)
		switch {
		case file.Name == "prelude":
			prelude = text
		case strings.HasPrefix(file.Name, "bin/"):
			tools = append(tools, file)
		case m == nil:
			t.Fatalf("%s: the comments at its top are invalid", file.Name)
		default:
			line := flockLine{file.Name, prelude + text, m[1], map[string]flockDifference{}, m[3] != ""}
			for comment := range strings.Lines(m[2]) {
				d := flockAcceptance.FindStringSubmatch(comment)
				if d == nil || d[2] == line.flock && d[3] == "" {
					t.Fatalf("%s: %q is invalid, or names no difference", file.Name, comment)
				}
				line.ours[d[1]] = flockDifference{cmp.Or(d[2], "-"), strings.Fields(d[3]), d[4]}
			}
			lines = append(lines, line)
		}
	}
	return lines, tools
}

func TestManualListsTheDifferencesFromFlock(t *testing.T) {
	t.Parallel()
	lines, _ := readFlockLines(t)
	for program := range flockRivals {
		accepted := map[string]bool{}
		for _, line := range lines {
			if reason := line.ours[program].reason; reason != "" {
				accepted[reason] = true
			}
		}
		_, table, _ := strings.Cut(string(must1(os.ReadFile("../docs/reference/flock.md"))(t)), "| difference | under flock | under "+program+" |\n|---|---|---|\n")
		table, _, _ = strings.Cut(table, "\n\n")
		var listed []string
		for row := range strings.Lines(table) {
			reason, _, _ := strings.Cut(strings.TrimPrefix(row, "| "), " | ")
			listed = append(listed, reason)
		}
		slices.Sort(listed)
		if want := slices.Sorted(maps.Keys(accepted)); !slices.Equal(listed, want) {
			t.Errorf("for %s, the manual lists\n%s\n\nbut the lines accept\n%s", program, strings.Join(listed, "\n"), strings.Join(want, "\n"))
		}
	}
}

func TestOurProgramsDoWhatFlockDoes(t *testing.T) {
	for _, name := range []string{"flock", "bash", "git", "ionice", "make", "node", "perl", "setsid", "su", "/usr/bin/python3"} {
		testenv.NeedProgram(t, name)
	}
	t.Parallel()
	lines, tools := readFlockLines(t)
	dir := t.TempDir()
	for _, tool := range tools {
		must(t, os.WriteFile(filepath.Join(dir, filepath.Base(tool.Name)), tool.Data, 0o755))
	}
	f := start(t, farm.Options{Args: []string{"--default-failover", "5m"}})
	env := []string{
		"PATH=" + dir + ":" + filepath.Dir(lockersh) + ":" + os.Getenv("PATH"), "SHELL=/bin/sh", "LOGNAME=ann",
		"IPCLOCKER_HOST=" + f.Nodes[0].Client(), testenv.NoConfig,
	}
	var all sync.WaitGroup
	places := make(chan struct{}, 4) // parallel subtests would queue behind the long tests of this package
	for _, line := range lines {
		places <- struct{}{}
		all.Go(func() {
			defer func() { <-places }()
			t.Run(line.name, func(t *testing.T) { line.compare(t, env) })
		})
	}
	all.Wait()
}

func (l flockLine) compare(t *testing.T, env []string) {
	if l.needsRoot {
		testenv.NeedRoot(t, "su asks other users for a password")
	}
	theirs := observeLine(t, env, func(script string) string { return script }, l.script, l.flock)
	if theirs["end"] != l.flock {
		t.Fatalf("%s\nflock ends with %q; want %q\n%s", l.script, theirs["end"], l.flock, theirs["stderr"])
	}
	for program, translate := range flockRivals {
		accepted := l.ours[program]
		end := cmp.Or(accepted.end, l.flock)
		if end == "-" {
			continue
		}
		t.Run(program, func(t *testing.T) {
			ours := observeLine(t, env, translate, l.script, end)
			if ours["end"] != end {
				t.Errorf("it ends with %q; want %q", ours["end"], end)
			}
			for _, result := range []string{"stdout", "stderr", "files"} {
				if mayDiffer := slices.Contains(accepted.differing, result); mayDiffer != (ours[result] != theirs[result]) {
					t.Errorf("%s: want a difference: %v\n=== flock\n%s\n=== %s\n%s", result, mayDiffer, theirs[result], program, ours[result])
				}
			}
			if t.Failed() {
				t.Log(translate(l.script))
			}
		})
	}
}

// observeLine runs a script as cron does, and returns its results by their names. The expected end only says whether
// to wait for the lock, because a killed job frees it a moment later.
func observeLine(t *testing.T, env []string, translate func(string) string, script, expected string) map[string]string {
	root := t.TempDir()
	home, gatePath := filepath.Join(root, "home"), filepath.Join(root, "gate")
	must(t, errors.Join(os.Mkdir(home, 0o700), syscall.Mkfifo(gatePath, 0o600)))
	gate := must1(os.OpenFile(gatePath, os.O_RDWR, 0))(t)
	defer gate.Close()
	t.Cleanup(func() { awaitProcessesOfLine(t, gatePath, syscall.SIGKILL) })
	sh := shell{t: t, dir: home, attr: syscall.SysProcAttr{Setsid: true}, limit: time.Minute}
	sh.env = slices.Concat(env, []string{"HOME=" + home, "LOCK=" + filepath.Join(root, "job.lock"), "GATE=" + gatePath})
	stateOfLock := func(option string) string {
		probe := sh.run(translate("flock " + option + " -E 9 $LOCK true"))
		state, isKnown := map[int]string{0: "free", 9: "held"}[probe.status()]
		if !isKnown {
			t.Fatal(probe.mismatch(0, ""))
		}
		return state
	}

	line, pipes := sh.script(translate(script)), map[string]*os.File{}
	var theirEnds []*os.File
	for name, stream := range map[string]*io.Writer{"stdout": &line.Stdout, "stderr": &line.Stderr} {
		r, w, err := os.Pipe()
		must(t, err)
		defer r.Close()
		*stream, pipes[name], theirEnds = w, r, append(theirEnds, w)
	}
	status := line.run().status()
	must(t, errors.Join(theirEnds[0].Close(), theirEnds[1].Close()))
	const patiently = "-w 20"
	option := patiently
	if strings.HasSuffix(expected, "held") {
		option = "-n"
	}
	results := map[string]string{"end": fmt.Sprint(status, " ", stateOfLock(option))}

	must(t, gate.Close())
	awaitProcessesOfLine(t, gatePath, 0)
	if option != patiently && stateOfLock(patiently) != "free" {
		t.Error("the lock stays held after the end of all processes")
	}
	for name, pipe := range pipes {
		must(t, pipe.SetReadDeadline(time.Now().Add(time.Minute)))
		results[name] = string(must1(io.ReadAll(pipe))(t))
	}
	results["files"] = describeFiles(t, home)
	for name, text := range results {
		results[name] = strings.ReplaceAll(text, root, "ROOT")
	}
	return results
}

// awaitProcessesOfLine sends a signal, which may be 0, to the processes that have this gate, until none is left.
func awaitProcessesOfLine(t *testing.T, gate string, sig syscall.Signal) {
	testwait.Pace{Limit: time.Minute, Every: 50 * time.Millisecond}.Until(t, "the end of the line's processes", func() bool {
		hasEnded := true
		for _, pid := range must1(procfs.PIDs())(t) {
			value, _ := procfs.Of(pid).Getenv("GATE") // it may have ended, or belong to another user
			if value == gate {
				hasEnded = false
				_ = syscall.Kill(pid, sig)
			}
		}
		return hasEnded
	})
}

// describeFiles lists the files below a directory with their contents. A Makefile is a part of the line.
func describeFiles(t *testing.T, dir string) string {
	var list strings.Builder
	must(t, filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() || entry.Name() == "Makefile" {
			return err
		}
		text, err := os.ReadFile(path)
		fmt.Fprintf(&list, "%s: %q\n", path, text)
		return err
	}))
	return list.String()
}
