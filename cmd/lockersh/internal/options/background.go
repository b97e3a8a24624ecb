package options

import (
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"github.com/lockerd/lockerd/transport"
)

// warnOfBackground warns of a shell text that leaves work in the background. Under flock(1), such work
// inherits the lock. An option that says what becomes of the work shows that the user knows.
func (s *Options) warnOfBackground(goos string, r *raw, fs *pflag.FlagSet, words []string) {
	if fs.Changed("wait-all") || r.killRest.always || r.reentrant { // with --reentrant, an outer hold may cover the work
		return
	}
	if inlineScript(words) == "" {
		words = s.job.Argv
	}
	text := inlineScript(words)
	if leavesRedirectedWork(text) && splitsRedirection(goos, words[0]) {
		s.warn("%s takes &> for & and >, so that work runs on without the lock; write >FILE 2>&1 instead, or >>FILE 2>&1 to append", transport.Excerpt(words[0]))
		return
	}
	if !endsInBackground(text) {
		return
	}
	remedy := "give --wait-all"
	switch {
	case checkSystem(goos, &raw{waitAll: true}, false) != nil:
		remedy = "end the command with wait"
	case r.exec:
		remedy += " instead of --exec"
	}
	s.warn("the command starts work with & and does not wait, so that work runs on without the lock; to hold the lock until it ends, %s; if you mean it, give --no-wait-all", remedy)
}

// otherShells have "-c" and "&", but their other options are not known here.
const otherShells = "csh tcsh fish posh hush pdksh lksh oksh loksh rksh rzsh"

// inlineScript returns the text that a shell runs with -c among its options, or "". It knows more spellings than
// shellText, which must not change, because it decides the program of a job in stored results.
func inlineScript(words []string) string {
	if len(words) == 0 {
		return ""
	}
	scripts, name := make([]bool, len(words)), strings.TrimRight(filepath.Base(words[0]), "0123456789.")
	for _, p := range interpreters {
		if p.isShell && lists(p.names, name) {
			p.markScripts(words[1:], scripts[1:])
		}
	}
	i := slices.Index(scripts, true)
	if i >= 0 {
		return words[i]
	}
	if !lists(otherShells, name) { // shellText would also take deploy.sh and ssh
		return ""
	}
	text, _ := shellText(words, true)
	return text
}

// splitsRedirection reports whether a shell reads "&>" as "&" and ">". So does dash, which is /bin/sh on Debian and Ubuntu.
func splitsRedirection(goos, shell string) bool {
	path, err := exec.LookPath(shell)
	if err == nil {
		path, err = filepath.EvalSymlinks(path)
	}
	name := filepath.Base(path)
	return err == nil && (lists("dash posh yash", name) || goos == "freebsd" && name == "sh")
}

// leavesRedirectedWork reports whether a text has an "&>" without a later wait.
func leavesRedirectedWork(text string) (leaves bool) {
	const mark = "\x00" // no argument contains it
	// Without its "()", the body of a function is read like other commands.
	steps, _ := shellSteps(strings.NewReplacer("&>", "& "+mark+" >", "()", ";").Replace(text))
	for i, step := range steps {
		switch {
		case step.name() == mark && i > 0 && steps[i-1].background:
			leaves = true
		case step.name() == "wait":
			leaves = false
		}
	}
	return leaves
}

// endsInBackground reports whether a shell has nothing to wait for after its last "&". It returns false
// at syntax that it does not know, and with a trap that may end the work.
func endsInBackground(text string) (background bool) {
	steps, complete := shellSteps(text)
	redirects := false // background work has an output of its own, so it holds no pipe open
	for _, step := range steps {
		if step.name() == "trap" && trapMayEndWork(step.words) {
			return false
		}
		endsAtOnce := step.name() == "" || lists("done fi esac } disown trap exit : true echo printf logger", step.name())
		// The reader of a pipe ends only after all writers, also those that a loop or a group has left in the background.
		redirects = redirects || step.background && step.redirectsOutput()
		isAwaited := step.piped && !redirects && (step.name() == "" || lists("done fi esac }", step.name()))
		background = step.background || background && endsAtOnce && !isAwaited
	}
	return background && complete
}

// trapMayEndWork reports whether the action of a trap waits or kills, or is only a name, which may stand for either.
func trapMayEndWork(words []string) bool {
	return regexp.MustCompile(`\b(wait|p?kill|killall)\b|\btrap (-- )?([\w${}]+|"[\w${}]+"|'[\w${}]+') `).MatchString(strings.Join(words, " "))
}

// shellStep is a simple command of a shell text.
type shellStep struct {
	words      []string
	background bool // "&" follows it
	piped      bool // "|" or "|&" follows it
}

// name returns the step's program or builtin, or "" if it only sets variables.
func (s shellStep) name() string {
	for _, word := range s.words {
		if !isAssignment(word) && !slices.Contains(prefixes, word) {
			return word
		}
	}
	return ""
}

func (s shellStep) redirectsOutput() bool {
	return regexp.MustCompile(`(^|[^2-9>])>`).MatchString(strings.Join(s.words, " "))
}

// shellSteps splits a shell text. complete is false if it has stopped at syntax that it does not know.
func shellSteps(text string) (steps []shellStep, complete bool) {
	var words []string
	endStep := func(background bool) {
		piped := strings.HasPrefix(text, "|") && !strings.HasPrefix(text, "||")
		steps, words = append(steps, shellStep{words, background, piped}), nil
	}
	for {
		text = strings.TrimLeft(text, " \t")
		begins := func(prefix string) bool { return strings.HasPrefix(text, prefix) }
		expectsCommand := len(words) == 0 || slices.Contains(prefixes, words[len(words)-1])
		size := 1
		switch {
		case begins("#"):
			size = strings.IndexByte(text+"\n", '\n')
		case begins("\\\n"):
			size = 2
		case slices.ContainsFunc([]string{"&&", "||", "|&", ";&"}, begins):
			endStep(false)
			size = 2
		case begins("&") && !begins("&>"):
			endStep(true)
		case slices.ContainsFunc([]string{";", "|", "\n", ")"}, begins), begins("(") && expectsCommand:
			endStep(false)
		default:
			size = wordSize(text)
			if size == 0 {
				endStep(false)
				return steps, text == ""
			}
			words = append(words, text[:size])
		}
		text = text[size:]
	}
}
