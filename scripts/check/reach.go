package main

import (
	"go/token"
	"slices"
)

// usersOf returns the tests, and the declarations that always run, which use one of the targets. They
// may do so through other declarations of the test files.
func (p *pkg) usersOf(targets []*decl) (users []*decl) {
	if len(targets) == 0 {
		return nil
	}
	g := newGraph(p)
	for _, d := range p.decls {
		isStart := d.isTestFunc() || isTest(d.file) && d.runsAlways()
		if !isStart {
			continue
		}
		reached := g.reach(d)
		if slices.ContainsFunc(targets, func(target *decl) bool { return reached[target] }) {
			users = append(users, d)
		}
	}
	return users
}

// A graph joins the declarations of a package by their names. It knows no types of expressions, so it
// errs towards too much.
type graph struct {
	byName    map[string][]*decl // a method is also below the name of its type
	inProduct map[string]bool    // the names that occur outside the test files
}

func newGraph(p *pkg) graph {
	g := graph{byName: map[string][]*decl{}, inProduct: map[string]bool{}}
	for _, d := range p.decls {
		for _, name := range append([]string{d.receiver}, d.names...) {
			g.byName[name] = append(g.byName[name], d)
		}
		if !isTest(d.file) {
			for _, name := range slices.Concat(d.names, d.uses) {
				g.inProduct[name] = true
			}
		}
	}
	return g
}

// reach returns what start uses. It does not look into the product's declarations.
func (g graph) reach(start *decl) map[*decl]bool {
	reached, named := map[*decl]bool{start: true}, map[string]bool{}
	for queue := slices.Clone(start.uses); len(queue) > 0; queue = queue[1:] {
		if named[queue[0]] {
			continue
		}
		named[queue[0]] = true
		for _, d := range g.byName[queue[0]] {
			onlyListed := start.runsAlways() && d.isTestFunc() // as for testenv.QuickOnly
			if reached[d] || onlyListed || !g.mayRun(d, named) {
				continue
			}
			reached[d] = true
			if isTest(d.file) {
				queue = append(queue, d.uses...)
			}
		}
	}
	return reached
}

// mayRun reports false for a method without a value of its type, or without a caller. The product and
// other packages can call the method of a fake through an interface.
func (g graph) mayRun(d *decl, named map[string]bool) bool {
	if d.receiver == "" {
		return true
	}
	method := d.names[0]
	hasValue := named[d.receiver] || g.inProduct[d.receiver]
	othersMayCall := isTest(d.file) && (g.inProduct[method] || token.IsExported(method[1:]))
	return hasValue && (named[method] || othersMayCall)
}
