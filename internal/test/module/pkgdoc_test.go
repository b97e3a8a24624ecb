package module_test

import (
	"go/ast"
	"go/token"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

// documented lists the packages in which every exported name must have a comment, beside those of the lock table.
var documented = []string{
	"transport", "internal/test/pipenet", "cluster", "client", "internal/holding/locker", "freezer", "freezer/checkpoint", "internal/settings/getopt", "internal/job", "pidprobe",
	"cluster/internal/life", "cluster/internal/propose", "cluster/internal/uplink", "cluster/internal/peers", "cluster/internal/diskwatch", "cluster/internal/reads",
}

// interfaceMethods need no comment: they implement well-known interfaces.
var interfaceMethods = []string{
	"Accept", "Addr", "Close", "Error", "LocalAddr", "MarshalJSON", "MarshalText", "Network", "Read", "RemoteAddr",
	"SetDeadline", "SetReadDeadline", "SetWriteDeadline", "String", "UnmarshalJSON", "UnmarshalText", "Unwrap", "Write",
	"Len", "Less", "Swap", "Push", "Pop",
}

// Exactly one file of each package has a package comment, and it begins in the usual way.
func TestEveryPackageHasOneDocComment(t *testing.T) {
	for dir, files := range packages(t) {
		var in []string
		code := false
		for _, name := range files {
			if strings.HasSuffix(name, "_test.go") {
				continue
			}
			code = true
			f := parse(t, name)
			if f.Doc == nil {
				continue
			}
			in = append(in, name)
			want := "Package " + f.Name.Name + " "
			if f.Name.Name == "main" {
				want = "Command " + filepath.Base(dir) + " "
			}
			text := f.Doc.Text()
			// The comment of a program may also begin with the program's name.
			if named := f.Name.Name == "main" && strings.HasPrefix(strings.ToLower(text), filepath.Base(dir)+" "); !named && !strings.HasPrefix(text, want) {
				t.Errorf("%s: the package comment begins with %q, want %q", name, firstLine(text), want)
			}
		}
		if code && len(in) != 1 {
			t.Errorf("%s: %d files have a package comment, want 1: %v", dir, len(in), in)
		}
	}
}

func TestExportedNamesHaveDocs(t *testing.T) {
	testenv.Sequential(t)
	all := packages(t)
	for _, dir := range slices.Concat(documented, tablePackages(t)) {
		if len(all[dir]) == 0 {
			t.Errorf("%s has no Go files: correct the list", dir)
		}
		for _, name := range all[dir] {
			if strings.HasSuffix(name, "_test.go") {
				continue
			}
			for _, d := range parse(t, name).Decls {
				for _, missing := range undocumented(d) {
					t.Errorf("%s: %s has no comment", name, missing)
				}
			}
		}
	}
}

// undocumented returns the exported names of a declaration that have no comment.
func undocumented(d ast.Decl) []string {
	var missing []string
	switch d := d.(type) {
	case *ast.FuncDecl:
		known := d.Recv != nil && (slices.Contains(interfaceMethods, d.Name.Name) || !receiver(d).IsExported())
		if d.Doc == nil && d.Name.IsExported() && !known {
			missing = append(missing, d.Name.Name)
		}
	case *ast.GenDecl:
		if d.Tok == token.IMPORT || d.Doc != nil {
			return nil
		}
		about := "" // all comments so far: one comment may describe several names
		for _, s := range d.Specs {
			switch s := s.(type) {
			case *ast.TypeSpec:
				if s.Doc == nil && s.Comment == nil && s.Name.IsExported() {
					missing = append(missing, s.Name.Name)
				}
			case *ast.ValueSpec:
				about += s.Doc.Text()
				name := s.Names[0]
				if s.Doc == nil && s.Comment == nil && name.IsExported() && !typedConst(d, s) && !strings.Contains(about, name.Name) {
					missing = append(missing, name.Name)
				}
			}
		}
	}
	return missing
}

// typedConst reports whether s is in a list of constants of a named type. The type's comment
// covers them.
func typedConst(d *ast.GenDecl, s *ast.ValueSpec) bool {
	first, ok := d.Specs[0].(*ast.ValueSpec)
	return d.Tok == token.CONST && ok && (first.Type != nil || s.Type != nil)
}

// receiver returns the name of a method's type.
func receiver(d *ast.FuncDecl) *ast.Ident {
	e := d.Recv.List[0].Type
	for {
		switch x := e.(type) {
		case *ast.StarExpr:
			e = x.X
		case *ast.IndexExpr:
			e = x.X
		case *ast.Ident:
			return x
		default:
			return ast.NewIdent("_")
		}
	}
}

func firstLine(s string) string {
	s, _, _ = strings.Cut(s, "\n")
	return s
}
