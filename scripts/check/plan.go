package main

import (
	"fmt"
	"maps"
	"path"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
)

// A plan has the steps of a run, and what to tell the user about them.
type plan struct {
	first  []step // cheap ones, in turn
	then   []step // in turn
	beside []step // these mostly wait, so they all run beside those of then

	reasons, leftOut []string
	unknown          []string // changed files that no test or rule covers
}

// A step is one command.
type step struct {
	title     string
	dir       string
	env, args []string
	isQuick   bool // another step runs its tests too, so its skips do not count
}

func titles(steps []step) (all []string) {
	for _, s := range steps {
		all = append(all, s.title)
	}
	return all
}

const (
	systemTests = "systest"
	// Many system tests run one after the other, and wait. So several processes divide them.
	systemParts = 2
	// Linux limits the length of an argument, and so the number of tests that -skip can name.
	maxSkipped = 1500
)

type planner struct {
	plan
	*choice
	makefile string
	has      func(need string) bool
}

func makePlan(c *choice, makefile string, has func(need string) bool) plan {
	p := &planner{choice: c, makefile: makefile, has: has}
	edited := slices.DeleteFunc(slices.Sorted(maps.Keys(c.edited)), p.isGone)

	p.addCheapLinters()
	p.addTests()
	p.then = append(p.then, p.inModules(step{title: "staticcheck", args: []string{"go", "run", p.variable("STATICCHECK")}}, edited)...)
	p.addRace()
	p.addChecksOfCode()
	p.then = append(p.then, p.apply(suites)...)
	p.explain()
	return p.plan
}

func (p *planner) isGone(dir string) bool { return p.packages[dir] == nil }

// variable returns a plain value from the Makefile, which pins the versions of the tools.
func (p *planner) variable(name string) string {
	line := regexp.MustCompile(`(?m)^` + name + ` *[:?]= .*`).FindString(p.makefile)
	_, value, _ := strings.Cut(line, "= ")
	return value
}

func (p *planner) addCheapLinters() {
	var files []string
	for _, ch := range p.changes {
		if isGo(ch.path) && !ch.deleted {
			files = append(files, ch.path)
		}
	}
	if len(files) > 0 {
		const failAtDiff = `diff=$(go run "$0" -d "$@") && [ -z "$diff" ] || { printf '%s\n' "$diff" "${diff:+not formatted; run: go run $0 -w .}"; exit 1; }`
		p.first = append(p.first, step{title: "gofumpt", args: append([]string{"sh", "-c", failAtDiff, p.variable("GOFUMPT")}, files...)})
	}
	p.first = append(p.first, p.inModules(step{title: "vet", args: []string{"go", "vet", "-tags", faultTag}}, p.vetted())...)
	if slices.ContainsFunc(p.changes, func(ch change) bool { return isGo(ch.path) || isModuleFile(ch.path) }) {
		for _, module := range p.modules {
			p.first = append(p.first, step{title: "tidy: " + path.Join(module, "go.mod"), dir: module, args: []string{"go", "mod", "tidy", "-diff"}})
		}
	}
	p.first = append(p.first, p.apply(linters)...)
}

func goTest(title string, flags ...string) step {
	// Tests often wait, so one more runs at a time than there are processors.
	n := strconv.Itoa(runtime.GOMAXPROCS(0) + 1)
	args := []string{"go", "test", "-json", "-vet=off", "-count=1", "-timeout=60m", "-p=" + n, "-parallel=" + n}
	return step{title: title, env: []string{"TESTENV_SAMPLE=1"}, args: append(args, flags...), isQuick: slices.Contains(flags, "-short")}
}

func (p *planner) addTests() {
	var changed, others, system []pick
	for _, chosen := range p.picks {
		if chosen.dir == systemTests {
			system = append(system, chosen)
			continue
		}
		others = append(others, chosen)
		if p.codeChanged(chosen.dir) {
			changed = append(changed, chosen)
		}
	}
	p.first = append(p.first, p.forPicks(goTest("quick tests", "-short"), changed)...)
	p.first = append(p.first, p.inModules(goTest("tests of the whole tree"), slices.DeleteFunc(slices.Clone(readEverything), p.isGone))...)
	// A package without tests must still compile. With -export, go list compiles and does not link.
	untested := slices.DeleteFunc(slices.Sorted(maps.Keys(p.distance)), func(dir string) bool {
		return p.isGone(dir) || len(p.packages[dir].tests()) > 0
	})
	p.first = append(p.first, p.inModules(step{title: "compile", args: []string{"go", "list", "-export"}}, untested)...)
	p.then = append(p.then, p.forPicks(goTest("tests"), others)...)
	for _, chosen := range system {
		p.addSystemTests(chosen)
	}
}

func (p *planner) addSystemTests(chosen pick) {
	// Steps that start together would each compile the same packages.
	p.first = append(p.first, goTest("build the programs", "-run=^$", "./"+systemTests))
	tests := chosen.needed()
	parts := make([][]string, min(systemParts, len(tests)))
	for i, test := range tests {
		parts[i%len(parts)] = append(parts[i%len(parts)], test)
	}
	for i, part := range parts {
		p.beside = append(p.beside, goTest(fmt.Sprintf("system tests, part %d of %d", i+1, len(parts)), "-run="+oneOf(part), "./"+systemTests))
	}
}

func (p *planner) addRace() {
	own := slices.DeleteFunc(slices.Clone(p.picks), func(chosen pick) bool {
		testsChange := chosen.nearness == 0 || p.testsChangedPackage(chosen.pkg)
		return !testsChange || chosen.dir == systemTests || p.moduleOf(chosen.dir) != "."
	})
	if len(own) == 0 {
		return
	}
	race := goTest("race detector", "-short", "-race", "-exec=env CGO_ENABLED=0") // as in make race
	race.env = []string{"CGO_ENABLED=1", "GORACE=atexit_sleep_ms=10"}
	p.then = append(p.then, p.ifPossible("the race detector", []string{"gcc"}, p.forPicks(race, own)...)...)
}

func (p *planner) addChecksOfCode() {
	if slices.ContainsFunc(p.ported(), p.codeChanged) {
		p.then = append(p.then, shell("make ports"))
	}
	if p.mayChangeAPI() {
		p.then = append(p.then, p.ifPossible("make apidiff", []string{history}, shell("make apidiff"))...)
	}
	p.then = append(p.then, p.inModules(step{title: "fuzz", args: []string{"scripts/fuzz", p.variable("FUZZTIME")}}, p.fuzzed())...)
}

func shell(command string) step { return step{title: command, args: []string{"sh", "-c", command}} }

func oneOf(tests []string) string { return "^(" + strings.Join(tests, "|") + ")$" }

// forPicks gives all packages of a module to one go command, so that their tests overlap. A name is
// skipped only if no package needs a test of that name.
func (p *planner) forPicks(model step, picks []pick) []step {
	var dirs, unneeded []string
	needed := map[string]bool{}
	for _, chosen := range picks {
		dirs, unneeded = append(dirs, chosen.dir), append(unneeded, chosen.tests()...)
		for _, test := range chosen.needed() {
			needed[test] = true
		}
	}
	unneeded = slices.DeleteFunc(unneeded, func(test string) bool { return needed[test] })
	unneeded = unneeded[:min(len(unneeded), maxSkipped)]
	model.args = append(model.args, "-skip="+oneOf(unneeded))
	return p.inModules(model, dirs)
}

// inModules makes a step for each module that has some of the packages, with these as its last arguments.
func (p *planner) inModules(model step, dirs []string) (steps []step) {
	for _, module := range p.modules {
		own := slices.DeleteFunc(slices.Clone(dirs), func(dir string) bool { return p.moduleOf(dir) != module })
		if len(own) == 0 {
			continue
		}
		s := model
		s.title, s.dir, s.args = model.title+": "+some(own), module, slices.Clone(model.args)
		for _, dir := range own {
			s.args = append(s.args, "./"+path.Clean(strings.TrimPrefix(dir+"/", module+"/")))
		}
		steps = append(steps, s)
	}
	return steps
}

// ifPossible returns the steps, or notes that this host cannot run them.
func (p *planner) ifPossible(what string, needs []string, steps ...step) []step {
	missing := slices.DeleteFunc(slices.Clone(needs), p.has)
	if len(missing) > 0 {
		p.leftOut = append(p.leftOut, what+": it needs "+strings.Join(missing, " and "))
		return nil
	}
	return steps
}

func (p *planner) apply(rules []rule) (steps []step) {
	for _, r := range rules {
		i := slices.IndexFunc(p.changes, func(ch change) bool { return r.covers(ch.path) && !ch.onlyComments })
		if i < 0 {
			continue
		}
		s := shell(r.command)
		s.title += ", for " + p.changes[i].path
		if r.manual {
			p.leftOut = append(p.leftOut, s.title+": RUN IT YOURSELF")
		} else {
			steps = append(steps, p.ifPossible(s.title, r.needs, s)...)
		}
	}
	return steps
}

func (p *planner) explain() {
	for _, chosen := range p.picks {
		amount := "all"
		if chosen.only != nil {
			amount = fmt.Sprintf("%d of %d", len(chosen.only), len(chosen.tests()))
		}
		p.reasons = append(p.reasons, fmt.Sprintf("%s: %s, because %s", chosen.dir, amount, chosen.why))
	}
	rules := slices.Concat(linters, suites)
	for _, ch := range p.changes {
		if p.known[ch.path] || isPage(ch.path) || slices.ContainsFunc(rules, func(r rule) bool { return r.covers(ch.path) }) {
			continue
		}
		if ch.deleted { // its rule may have gone with it
			p.leftOut = append(p.leftOut, ".ci/run, for the deleted "+ch.path+": RUN IT YOURSELF")
		} else {
			p.unknown = append(p.unknown, ch.path)
		}
	}
	p.leftOut = append(p.leftOut,
		"the tests that the change does not reach, and the linters for unchanged packages",
		"most rounds of the simulations and random tests (make sim)",
		"the race detector for slow tests and for the other packages (make race)",
		"unless a step names them: that the mutants and the mistakes still compile (go test ./jepsen/overlay ./jepsen/mistakes)",
		"unless a step names them: faults, exported names, ports, packages and NFS (.ci/run), and fuzzing (make fuzz)",
	)
}
