package module_test

import (
	"go/ast"
	"go/token"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

// The pages of lockersh and lockerd must mention all options of their program. The other programs leave some to their help.
func TestOptionsAreDocumented(t *testing.T) {
	testenv.Sequential(t)
	all := packages(t)
	for _, program := range []string{"lockersh", "lockerd"} {
		page := "docs/reference/" + program + ".md"
		text, options := readText(t, page), optionsOf(t, all, "cmd/"+program)
		if len(options) < 15 {
			t.Errorf("found %d options in the source of %s, want at least 15", len(options), program)
		}
		for _, name := range options {
			if !regexp.MustCompile("--" + name + `[^\w-]`).MatchString(text) {
				t.Errorf("%s does not mention --%s", page, name)
			}
		}
	}
}

var (
	optionLibrary = regexp.MustCompile(`^flag$|/(pflag|cobra|getopt)$`)
	// These are the methods of a FlagSet and of getopt.Actions that define an option.
	definesOption = regexp.MustCompile(`^((Bool|Count|Duration|Float|Func|Int|IP|String|Text|Uint|Var)\w*|Alone|With)$`)
	hidesOption   = regexp.MustCompile(`Lookup\("([\w-]+)"\)\.Hidden|MarkHidden\("([\w-]+)"\)`)
)

// optionsOf returns the sorted long options that the packages of the program in top define, without the hidden ones.
func optionsOf(t *testing.T, all tree, top string) (options []string) {
	hidden := map[string]bool{}
	for _, dir := range all.linked(t, []string{top}) {
		if !slices.ContainsFunc(all.imports(t, dir), optionLibrary.MatchString) {
			continue
		}
		for _, file := range all.code(t, dir) {
			for n := range ast.Preorder(parse(t, file)) {
				if call, ok := n.(*ast.CallExpr); ok {
					options = append(options, definedOption(call))
				}
			}
			for _, m := range hidesOption.FindAllStringSubmatch(readText(t, file), -1) {
				hidden[m[1]+m[2]] = true
			}
		}
	}
	options = slices.DeleteFunc(options, func(name string) bool { return name == "" || hidden[name] })
	slices.Sort(options)
	return slices.Compact(options)
}

// definedOption returns the name of the option that a call defines, or "".
func definedOption(call *ast.CallExpr) string {
	method, ok := call.Fun.(*ast.SelectorExpr)
	if !ok || len(call.Args) < 3 || !definesOption.MatchString(method.Sel.Name) {
		return ""
	}
	name := call.Args[0]
	if strings.Contains(method.Sel.Name, "Var") {
		name = call.Args[1]
	}
	literal, ok := name.(*ast.BasicLit)
	if !ok || literal.Kind != token.STRING {
		return ""
	}
	return strings.Trim(literal.Value, "\"`")
}

func TestOptionsAreFoundInEachLinkedPackage(t *testing.T) {
	all := plant(t, map[string]string{
		"cmd/tool/main.go": `package main; import ("flag"; "@cmd/tool/internal/deep"); var _ = flag.Bool("all", false, "")`,
		"cmd/tool/internal/deep/any.go": `package deep; import "github.com/spf13/pflag"
			func f() {
				set.Var(value("x"), "planted", "")
				c.Flags().BoolVarP(&v, "verbose", "v", false, "")
				act.Alone("old", "", "", f)
				set.Lookup("old").Hidden = true
				strings.Count("text", "t")
			}`,
		"cmd/other/main.go": `package main; import "flag"; var _ = flag.Bool("other", false, "")`,
	})
	if got := optionsOf(t, all, "cmd/tool"); !slices.Equal(got, []string{"all", "planted", "verbose"}) {
		t.Errorf("got %q, want all, planted and verbose", got)
	}
}
