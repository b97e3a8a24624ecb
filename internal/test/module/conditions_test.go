package module_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"strings"
	"testing"
)

// deciding lists the packages that decide the fate of a lock or a job, and the checker of the simulation. A reader must be able
// to check their rules, and those of the lock table. The packages below each one count too.
var deciding = []string{
	"internal/holding/holder", "internal/holding/keep", "internal/holding/jobtree",
	"cluster/internal/evidence", "internal/job", "cmd/lockersh-docker", "cluster/simulation",
}

func TestLongMixedConditionsHaveNamedParts(t *testing.T) {
	all := packages(t)
	checkers := 0
	dirs := tablePackages(t)
	for _, top := range deciding {
		if len(all[top]) == 0 {
			t.Errorf("%s has no Go files: correct the list", top)
		}
		dirs = append(dirs, all.matching(patterns("./"+top+"/..."))...)
	}
	for _, dir := range dirs {
		for _, name := range all[dir] {
			isChecker := strings.HasPrefix(name, "cluster/simulation/check_")
			if isChecker {
				checkers++
			}
			if strings.HasSuffix(name, "_test.go") && !isChecker {
				continue
			}
			for _, condition := range longMixedConditions(parse(t, name)) {
				t.Errorf("%s: a condition mixes && and || over four or more operands; name its parts: %s", name, condition)
			}
		}
	}
	if checkers == 0 {
		t.Error("found no checker of the simulation")
	}
}

func TestLongMixedConditionsAreFound(t *testing.T) {
	for text, want := range map[string]int{
		"a && b || c":           0,
		"a && b && c && d":      0,
		"a && b && f(c || d)":   0,
		"a && b || c && d || e": 1,
		"a && !(b || c || d)":   1,
		"f(a || b || c && d)":   1,
	} {
		e, err := parser.ParseExpr(text)
		if err != nil {
			t.Fatal(err)
		}
		if got := longMixedConditions(e); len(got) != want {
			t.Errorf("%s: found %q, want %d", text, got, want)
		}
	}
}

func longMixedConditions(root ast.Node) (found []string) {
	ast.Inspect(root, func(n ast.Node) bool {
		e, ok := n.(*ast.BinaryExpr)
		if !ok {
			return true
		}
		ands, ors := countOperator(e, token.LAND), countOperator(e, token.LOR)
		operands := ands + ors + 1
		if ands == 0 || ors == 0 || operands < 4 {
			return true
		}
		found = append(found, types.ExprString(e))
		return false
	})
	return found
}

// countOperator looks through parentheses and negations, but not into the operands of a condition.
func countOperator(e ast.Expr, op token.Token) (n int) {
	switch e := ast.Unparen(e).(type) {
	case *ast.UnaryExpr:
		n = countOperator(e.X, op)
	case *ast.BinaryExpr:
		if e.Op == token.LAND || e.Op == token.LOR {
			n = countOperator(e.X, op) + countOperator(e.Y, op)
		}
		if e.Op == op {
			n++
		}
	}
	return n
}
