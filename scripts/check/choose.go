package main

import (
	"cmp"
	"maps"
	"path"
	"slices"
	"strings"
)

// A choice says what a change can break. Its sets of packages have folders.
type choice struct {
	*tree
	changes []change

	edited   map[string]bool // packages with any changed Go file
	distance map[string]int  // packages whose code may act differently, with the number of imports to the change
	known    map[string]bool // changed files that a Go package or a test uses
	picks    []pick          // the nearest first
}

// A pick is the part of a package's tests that must run.
type pick struct {
	*pkg
	only     []string // nil means all
	why      string
	nearness int // 0 if the package or its tests have changed, and larger for others
}

func (p pick) needed() []string {
	if p.only == nil {
		return p.tests()
	}
	return p.only
}

// byFile is the nearness of tests that only read a changed file, or run a changed program.
const byFile = 100

func choose(t *tree, changes []change) *choice {
	c := &choice{tree: t, changes: changes, edited: map[string]bool{}, distance: map[string]int{}, known: map[string]bool{}}
	var files []string
	for _, ch := range changes {
		c.markPackages(ch)
		files = append(files, ch.path)
		for _, script := range slices.Sorted(maps.Keys(t.python)) {
			if strings.Contains(ch.path, "/") && strings.Contains(t.python[script], `"`+ch.path+`"`) {
				files = append(files, script) // it reads the file
			}
		}
	}
	c.markImporters()
	for _, dir := range slices.Sorted(maps.Keys(t.packages)) {
		p := t.packages[dir]
		if len(p.tests()) == 0 || slices.Contains(readEverything, dir) {
			continue
		}
		chosen := c.pickTests(p, files)
		if chosen.why != "" {
			c.picks = append(c.picks, chosen)
		}
	}
	slices.SortStableFunc(c.picks, func(a, b pick) int { return a.nearness - b.nearness })
	return c
}

func isModuleFile(file string) bool {
	return path.Base(file) == "go.mod" || path.Base(file) == "go.sum"
}

func (c *choice) markPackages(ch change) {
	dir := path.Dir(ch.path)
	if isGo(ch.path) {
		c.known[ch.path], c.edited[dir] = true, true
		if !isTest(ch.path) && !ch.onlyComments {
			c.distance[dir] = 0
		}
	}
	for _, p := range c.packages {
		if covers(path.Join(p.dir, "testdata"), ch.path) && len(p.tests()) > 0 {
			c.known[ch.path] = true
		}
		hasOtherLibraries := isModuleFile(ch.path) && c.moduleOf(p.dir) == dir
		if hasOtherLibraries || anyCovers(p.embeds, ch.path) {
			c.known[ch.path], c.distance[p.dir] = true, 0
		}
	}
}

func (c *choice) markImporters() {
	last := slices.Collect(maps.Keys(c.distance))
	for steps := 1; len(last) > 0; steps++ {
		var next []string
		for dir, p := range c.packages {
			if !c.affected(dir) && slices.ContainsFunc(p.needs(), func(i string) bool { return slices.Contains(last, i) }) {
				c.distance[dir], next = steps, append(next, dir)
			}
		}
		last = next
	}
}

func (c *choice) affected(dir string) bool {
	_, ok := c.distance[dir]
	return ok
}

func (c *choice) codeChanged(dir string) bool { return c.affected(dir) && c.distance[dir] == 0 }

// pickTests gives no reason if no test of the package must run.
func (c *choice) pickTests(p *pkg, files []string) pick {
	chosen := c.pickUsers(p, files)
	for _, file := range files {
		isData := covers(p.dir+"/testdata", file)
		// A deleted test file leaves no declarations to follow.
		isGone := isTest(file) && path.Dir(file) == p.dir && !slices.ContainsFunc(p.decls, func(d *decl) bool { return d.file == file })
		if isData || isGone {
			chosen = pick{pkg: p, why: file + " has changed"}
		}
	}
	if c.codeChanged(p.dir) {
		return pick{pkg: p, why: "it has changed"}
	}
	imports := slices.DeleteFunc(slices.Concat(p.imports, p.testImports), func(i string) bool { return !c.affected(i) })
	if len(imports) > 0 {
		nearest := slices.MinFunc(imports, func(a, b string) int { return c.distance[a] - c.distance[b] })
		return pick{pkg: p, why: "it imports " + nearest, nearness: min(chosen.nearness, c.distance[nearest]+1)}
	}
	return chosen
}

// pickUsers picks the tests that use a changed test file, or a declaration whose input has changed.
func (c *choice) pickUsers(p *pkg, files []string) pick {
	chosen := pick{pkg: p, nearness: byFile}
	var hit []*decl
	for _, d := range p.decls {
		why := c.changedInput(d, files)
		if isTest(d.file) && slices.Contains(files, d.file) {
			why, chosen.nearness = d.file+" has changed", 0
		}
		if why != "" {
			chosen.why = cmp.Or(chosen.why, why)
			hit = append(hit, d)
		}
	}
	users := p.usersOf(hit)
	if slices.ContainsFunc(users, (*decl).runsAlways) || slices.ContainsFunc(hit, func(d *decl) bool { return !isTest(d.file) }) {
		return chosen
	}
	for _, d := range users {
		chosen.only = append(chosen.only, d.names[0])
	}
	if chosen.only == nil {
		chosen.why = "" // only benchmarks use them
	}
	return chosen
}

// changedInput says how the change reaches d from outside its package, or returns "".
func (c *choice) changedInput(d *decl, files []string) (why string) {
	if slices.Contains(d.inputs, everything) {
		return d.file + " may read any file"
	}
	var read []string
	for _, input := range d.inputs {
		if p := c.packages[input]; p == nil || !p.isProgram {
			read = append(read, input)
		} else if c.affected(input) {
			why = "it runs " + input
		}
	}
	for _, file := range files {
		if slices.Contains(d.mentions, file) || !isTest(file) && anyCovers(read, file) {
			c.known[file] = true
			why = cmp.Or(why, "it reads "+file)
		}
	}
	return why
}

// testsChangedPackage reports whether p holds tests for the changed code of another package. A package tests the parts
// below its folder, as fsm does for fsm/schema. It also tests each of its imports that has no tests.
func (c *choice) testsChangedPackage(p *pkg) bool {
	for dir, other := range c.packages {
		if !c.codeChanged(dir) {
			continue
		}
		isPart := strings.HasPrefix(dir, p.dir+"/")
		if isPart || p.importsAnywhere(dir) && len(other.tests()) == 0 {
			return true
		}
	}
	return false
}

// fuzzed returns the packages with a fuzz target that uses a name from a changed file, or that may test a changed package.
func (c *choice) fuzzed() (dirs []string) {
	for _, p := range c.picks {
		targets := p.decls
		if !c.testsChangedPackage(p.pkg) {
			targets = p.usersOf(c.changedFor(p.pkg))
		}
		if slices.ContainsFunc(targets, (*decl).isFuzzTarget) {
			dirs = append(dirs, p.dir)
		}
	}
	return dirs
}

// changedFor returns p's declarations in changed files, and those of its tests that use a name from a changed file of an import.
func (c *choice) changedFor(p *pkg) (changed []*decl) {
	hasChanged := func(d *decl) bool { return slices.Contains(c.changes, change{path: d.file}) }
	imported := map[string]bool{}
	for dir, other := range c.packages {
		if !c.codeChanged(dir) || !p.importsAnywhere(dir) {
			continue
		}
		for _, d := range other.decls {
			for _, name := range d.names {
				selector := "." + strings.TrimPrefix(name, ".")
				imported[selector] = imported[selector] || hasChanged(d)
			}
		}
	}
	for _, d := range p.decls {
		if hasChanged(d) || isTest(d.file) && slices.ContainsFunc(d.uses, func(name string) bool { return imported[name] }) {
			changed = append(changed, d)
		}
	}
	return changed
}

// vetted returns the edited packages, and those whose tagged files the change reaches. Only vet compiles such files.
func (c *choice) vetted() (dirs []string) {
	for _, dir := range slices.Sorted(maps.Keys(c.packages)) {
		p := c.packages[dir]
		isReached := c.affected(dir) || slices.ContainsFunc(slices.Concat(p.testImports, p.taggedImports), c.affected)
		if c.edited[dir] || p.hasTagged && isReached {
			dirs = append(dirs, dir)
		}
	}
	return dirs
}

// mayChangeAPI also counts the direct imports of an importable package, which may export their types and constants.
func (c *choice) mayChangeAPI() bool {
	for dir, distance := range c.distance {
		isLibrary := c.packages[dir] == nil || !c.packages[dir].isProgram
		if distance <= 1 && isLibrary && !hasFolder(dir, "internal") && c.moduleOf(dir) == "." {
			return true
		}
	}
	return false
}
