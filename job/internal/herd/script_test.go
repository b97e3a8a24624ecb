package herd

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"
	"golang.org/x/sys/unix"
)

// TestScripts runs testdata/*.txt on the simulated host. Each case starts a job, whose command has the
// pid 2. Its grace is 2 s, and its signal for a loss is HUP.
//
//	job [leave|end|kill] [waitall] [anyend] [lease] [nograce] [TRAIT]...
//
// The input has one event on each line. Each new process gets the next pid.
//
//	fork PARENT [setsid] [TRAIT]...   a parent of 1 makes an orphan
//	setsid PID, return PID            the latter ends the system call of a busy process
//	continue PID                      its tracer lets it run
//	exit PID [CODE], kill PID SIGNAL  the signal comes from outside
//	cancel SIGNAL, pass SIGNAL, lose  orders of the wrapper
//	late, renew                       the deadline passes, or is extended
//	pin, unpin                        the cluster has confirmed a pin, or is about to learn of its end
//	outer begins|ends|killed
//	killed wrapper|shepherd [reaping] the shepherd has reaped the command, and not said so
//	reuse PID                         the next process gets this pid
//	wait TIME, sleep TIME             during a sleep, the herd does not run
//	looks                             how often the herd has read the tree or a state since the last "looks"
//
// After a line that ends with "unnoticed", the herd gets no event. The traits are untraceable, hidden,
// barred, traced, watched, stubborn, shepherd, monitor, attached, removes, idle, stoppable, busy and forks: see simProcess. The output has the
// events that cause actions or change the progress.
func TestScripts(t *testing.T) {
	datadriven.Walk(t, "testdata", func(t *testing.T, path string) {
		datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
			var actions []string
			h := newHost(termsOf(d.HasArg), traitsOf(d.HasArg), func(a Action) { actions = append(actions, describe(a)) })
			var out strings.Builder
			for line := range strings.Lines(d.Input) {
				before, words := h.progress(), strings.Fields(line)
				h.play(t, words)
				result := summarize(actions)
				if words[0] == "looks" {
					result, h.looks = fmt.Sprint(" ", h.looks), 0
				}
				if after := h.progress(); after != before {
					result += " " + after
				}
				if result != "" {
					fmt.Fprintf(&out, "%s:%s\n", strings.TrimSpace(line), result)
				}
				actions = nil
			}
			return out.String()
		})
	})
}

func termsOf(has func(string) bool) Terms {
	terms := Terms{LostSignal: syscall.SIGHUP, Grace: 2 * time.Second, Rest: AwaitRest, WaitAll: has("waitall"), AnyEnd: has("anyend"), Pause: !has("lease")}
	for name, rest := range map[string]Rest{"leave": LeaveRest, "end": EndRest, "kill": KillRest} {
		if has(name) {
			terms.Rest = rest
		}
	}
	if has("nograce") {
		terms.Grace = 0
	}
	return terms
}

func traitsOf(has func(string) bool) simProcess {
	return simProcess{
		Process:     Process{Hidden: has("hidden"), Barred: has("barred"), Traced: has("traced")},
		untraceable: has("untraceable"), stubborn: has("stubborn"), shepherd: has("shepherd"), busy: has("busy"), forksOnStop: has("forks"),
		monitor: has("monitor"), attached: has("attached"), removes: has("removes"), idle: has("idle"), watched: has("watched"),
		stoppable: has("stoppable"),
	}
}

// play carries out one line of a script.
func (h *host) play(t *testing.T, words []string) {
	has := func(word string) bool { return slices.Contains(words[1:], word) }
	words = append(slices.Clone(words), "", "")
	pid, _ := strconv.Atoi(words[1])
	code, _ := strconv.Atoi(words[2])
	span, _ := time.ParseDuration(words[1])
	sig := cmp.Or(unix.SignalNum("SIG"+words[1]), unix.SignalNum("SIG"+words[2]))
	var event Event
	switch p := h.find(pid); words[0] {
	case "fork":
		h.fork(pid, traitsOf(has), has("setsid"))
	case "setsid":
		p.Session = pid
	case "return":
		p.busy = false
	case "exit":
		h.exit(p, syscall.WaitStatus(code<<8))
	case "kill":
		h.signal(p, sig)
		if sig == syscall.SIGCONT && p.Parent == reaper {
			event = Continued{}
		}
	case "cancel":
		event = Order{Cancel: sig, Signal: sig}
	case "pass":
		event = Order{Signal: sig}
	case "lose":
		event = Order{Lose: true}
	case "late":
		h.late, event = true, Tick{}
	case "renew":
		h.late, span = false, CheckInterval
	case "pin", "unpin":
		h.confirmed, event = words[0] == "pin", Tick{}
	case "continue":
		p.seized = false
	case "outer":
		event = OuterPause{Begins: has("begins"), Killed: has("killed")}
	case "reuse":
		h.lastPID = pid - 1
	case "killed":
		if has("reaping") {
			h.zombies, h.herd.Ended = nil, true
		}
		if has("shepherd") {
			h.killShepherd()
		} else {
			event = Survived{}
		}
	case "sleep":
		h.advance(h.now + span)
		span = 0
	case "wait", "looks":
	default:
		t.Fatalf("unknown event %q", words[0])
	}
	if has("unnoticed") {
		return
	}
	if event != nil {
		h.step(event)
	}
	h.wait(span)
}

func (h *host) progress() string {
	var words []string
	for _, name := range []string{"Ended", "Lost", "Expired", "Aborted", "Stuck", "Paused", "Releasing"} {
		if reflect.ValueOf(h.herd.Progress).FieldByName(name).Bool() {
			words = append(words, strings.ToLower(name))
		}
	}
	for _, session := range h.herd.Daemons {
		words = append(words, fmt.Sprint("daemon=", session))
	}
	if slices.ContainsFunc(h.all, (*simProcess).Pins) {
		words = append(words, "pinned")
	}
	if h.herd.Over() {
		words = append(words, "over")
	}
	return fmt.Sprint(words)
}

// summarize lists each action once, at its first place, with its count.
func summarize(actions []string) (text string) {
	counts := make(map[string]int)
	for _, a := range actions {
		counts[a]++
	}
	for _, a := range actions {
		if counts[a] > 1 {
			text += fmt.Sprintf(" %s (%d times),", a, counts[a])
		} else if counts[a] == 1 {
			text += " " + a + ","
		}
		delete(counts, a)
	}
	return strings.TrimSuffix(text, ",")
}

func TestCensusIsBounded(t *testing.T) {
	h := newHost(Terms{Rest: AwaitRest}, simProcess{}, func(Action) {})
	for range maxDaemons + 1 {
		h.fork(reaper, simProcess{}, true)
	}
	h.wait(CensusInterval + DaemonAge)
	if got := len(h.herd.Daemons); got != maxDaemons {
		t.Errorf("got %d daemons, want %d", got, maxDaemons)
	}
}

func TestOnlyLooseMembersSlowTheChecks(t *testing.T) {
	const members = 300
	for untraceable, want := range map[bool]time.Duration{false: CheckInterval, true: members * timePerLoose} {
		h := newHost(Terms{Pause: true}, simProcess{}, func(Action) {})
		for range members {
			h.fork(command, simProcess{untraceable: untraceable}, false)
		}
		h.play(t, []string{"late"})
		h.wait(CheckInterval)
		if got := h.herd.Next() - h.now; got != want {
			t.Errorf("untraceable %v: the next check is in %v, want %v", untraceable, got, want)
		}
	}
}
