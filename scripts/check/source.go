package main

import (
	"go/ast"
	"go/token"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// A decl is a declaration at the top level of a Go file.
type decl struct {
	file     string
	from, to token.Pos
	names    []string // the name of a method begins with a dot, here and in uses
	receiver string   // the type of a method
	uses     []string

	// All paths are relative to the top folder.
	inputs   []string // the files, folders and programs that it reaches from its own folder; see covers
	programs []string // the inputs that it builds by a literal name
	mentions []string // its strings that may name a file, from the top folder or from its own
	unclear  bool     // it may have inputs that its text does not show
}

var (
	testName     = regexp.MustCompile(`^(Test|Fuzz|Example)($|[^a-z])`)
	testInText   = regexp.MustCompile(`\bTest[A-Z]\w*`)
	pathInText   = regexp.MustCompile(`(?:^|[\s="'<])((?:\./)?\.\.(?:/(?:[\w.*-]|\[\^\.\])*)*)`)
	buildInText  = regexp.MustCompile(`\bgo (build|run|install) `)
	buildHelpers = []string{"Build", "BuildWith", "Program", "Programs", "WithPrograms"} // of testenv
)

func (d *decl) isTestFunc() bool {
	return isTest(d.file) && testName.MatchString(d.names[0]) && !d.runsAlways()
}

func (d *decl) isFuzzTarget() bool { return d.isTestFunc() && strings.HasPrefix(d.names[0], "Fuzz") }

// runsAlways reports whether d takes effect although no test names it.
func (d *decl) runsAlways() bool {
	return slices.Contains([]string{"TestMain", "init", "_"}, d.names[0])
}

func declsOf(file string, syntax *ast.File) (decls []*decl) {
	for _, node := range syntax.Decls {
		d := &decl{file: file, from: node.Pos(), to: node.End()}
		d.readNames(node)
		if len(d.names) == 0 {
			continue
		}
		ast.Inspect(node, d.visit)
		d.inputs = append(d.inputs, d.programs...)
		if d.unclear {
			inputs, listed := hiddenInputs[file]
			if !listed {
				inputs = everything
			}
			d.inputs = append(d.inputs, strings.Fields(inputs)...)
		}
		decls = append(decls, d)
	}
	return decls
}

func (d *decl) readNames(node ast.Decl) {
	switch node := node.(type) {
	case *ast.FuncDecl:
		if node.Recv == nil {
			d.names = []string{node.Name.Name}
			return
		}
		d.names = []string{"." + node.Name.Name}
		for n := range ast.Preorder(node.Recv.List[0].Type) {
			if name, ok := n.(*ast.Ident); ok {
				d.receiver = name.Name
				return
			}
		}
	case *ast.GenDecl:
		for _, spec := range node.Specs {
			switch spec := spec.(type) {
			case *ast.TypeSpec:
				d.names = append(d.names, spec.Name.Name)
			case *ast.ValueSpec:
				for _, name := range spec.Names {
					d.names = append(d.names, name.Name)
				}
			}
		}
	}
}

func (d *decl) visit(node ast.Node) bool {
	switch node := node.(type) {
	case *ast.Ident:
		isLocal := node.Obj != nil && d.from <= node.Obj.Pos() && node.Obj.Pos() < d.to
		if !isLocal && node.Name != "_" {
			d.uses = append(d.uses, node.Name)
		}
	case *ast.SelectorExpr:
		d.uses = append(d.uses, "."+node.Sel.Name)
		if !node.Sel.IsExported() { // an external test reaches the other names through its package
			ast.Inspect(node.X, d.visit)
			return false
		}
	case *ast.BasicLit:
		d.readString(stringOf(node))
	case *ast.CallExpr:
		d.readCall(node)
	}
	return true
}

func (d *decl) readString(text string) {
	if strings.Contains(text, "/") {
		d.mentions = append(d.mentions, text)
	}
	if !isTest(d.file) {
		return
	}
	d.mentions = append(d.mentions, path.Join(path.Dir(d.file), text))
	d.uses = append(d.uses, testInText.FindAllString(text, -1)...) // a test may run another in a new process
	d.unclear = d.unclear || buildInText.MatchString(text)
	for _, match := range pathInText.FindAllStringSubmatch(text, -1) {
		if strings.Trim(match[1], "./") != "" {
			d.inputs = append(d.inputs, path.Join(path.Dir(d.file), match[1]))
		} else if match[1] == text {
			d.unclear = true // the rest of the path is elsewhere
		}
	}
}

func (d *decl) readCall(call *ast.CallExpr) {
	var from, function string
	if selector, ok := call.Fun.(*ast.SelectorExpr); ok {
		if name, ok := selector.X.(*ast.Ident); ok {
			from, function = name.Name, selector.Sel.Name
		}
	}
	if from == "testenv" && slices.Contains(buildHelpers, function) && len(call.Args) > 1 {
		d.readPrograms(function, call.Args)
	}
	for i := 1; i < len(call.Args); i++ {
		isCommand := from == "exec" || slices.Contains([]string{"build", "run", "test", "list"}, stringOf(call.Args[i]))
		d.unclear = d.unclear || isCommand && stringOf(call.Args[i-1]) == "go"
	}
}

// readPrograms reads the arguments of one of the buildHelpers.
func (d *decl) readPrograms(helper string, args []ast.Expr) {
	programs := args[1:]
	switch helper {
	case "BuildWith":
		programs = args[2:]
	case "WithPrograms":
		programs = args[:1]
		if list, ok := args[0].(*ast.CompositeLit); ok {
			programs = list.Elts
		}
	}
	for _, program := range programs {
		switch name := stringOf(program); {
		case name == "":
			d.unclear = true
		case name[0] == '.':
			d.programs = append(d.programs, path.Join(path.Dir(d.file), name))
		default:
			d.programs = append(d.programs, "cmd/"+name)
		}
	}
}

// stringOf returns the value of a string literal, and "" for any other expression.
func stringOf(e ast.Expr) string {
	literal, ok := e.(*ast.BasicLit)
	if !ok || literal.Kind != token.STRING {
		return ""
	}
	text, _ := strconv.Unquote(literal.Value) // the parser has checked it
	return text
}
