package lockerd_test

import (
	"go/ast"
	"regexp"
	"strings"
	"testing"
)

// memberMention matches a name such as session.lock. The first word is in lower case, because
// comments also cite the exported types of libraries.
var memberMention = regexp.MustCompile(`\s([a-z]\w*)\.(\w+)`)

// fileEndings tell a file from a member, as in link.go, segments.json and cgroup.events.
var fileEndings = map[string]bool{"go": true, "json": true, "events": true}

// Comments lead a reader through the code by names such as session.lock, so a rename must update
// them. This test checks each name that begins with an unexported type of the comment's package.
func TestMembersNamedInCommentsExist(t *testing.T) {
	checked := 0
	for _, files := range packages(t) {
		known := members{}
		comments := map[string]string{} // by file
		for _, path := range files {
			if strings.HasSuffix(path, "_test.go") {
				continue
			}
			f := parse(t, path)
			ast.Inspect(f, known.collect)
			for _, c := range f.Comments {
				comments[path] += " " + c.Text()
			}
		}
		for path, text := range comments {
			for _, m := range memberMention.FindAllStringSubmatch(text, -1) {
				typ, member := m[1], m[2]
				if known[typ] == nil || fileEndings[member] {
					continue
				}
				checked++
				if !known[typ][member] {
					t.Errorf("%s mentions %s.%s, which does not exist", path, typ, member)
				}
			}
		}
	}
	if checked == 0 {
		t.Error("found no name to check")
	}
}

// members maps the name of a type to its methods, and to all names in its declaration.
type members map[string]map[string]bool

func (m members) add(typ, name string) {
	if m[typ] == nil {
		m[typ] = map[string]bool{}
	}
	m[typ][name] = true
}

// collect is a callback for ast.Inspect.
func (m members) collect(n ast.Node) bool {
	switch n := n.(type) {
	case *ast.FuncDecl:
		if n.Recv != nil {
			m.add(receiver(n).Name, n.Name.Name)
		}
	case *ast.TypeSpec:
		for part := range ast.Preorder(n.Type) {
			if id, ok := part.(*ast.Ident); ok {
				m.add(n.Name.Name, id.Name)
			}
		}
	}
	return true
}
