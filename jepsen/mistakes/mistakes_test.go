package mistakes

import (
	"cmp"
	"flag"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

// A mistake replaces the text old, which must occur once in the file, and inside a function.
type mistake struct {
	name, about    string
	file, old, new string
	noticedBy      check
}

// A check is a test that must fail, with a match of the verdict in its output. Any other failure does not count.
type check struct {
	pkg, test, verdict string
	env                []string
}

// spareSeeds is how many seeds may follow a remembered one. A change of the simulation or of the product gives a seed
// another course.
const spareSeeds = 100

const simulationPackage = "./cluster/simulation"

// simulation is the simulation of fates, which has failed at this seed. The focus names the options, faults and other
// words that the generator may draw, so that few seeds are needed.
func simulation(focus string, seed int, verdict string) check {
	env := []string{
		"LOCKERD_SIM_FOCUS=" + focus, "LOCKERD_SIM_SHORTEN=no", fmt.Sprint("LOCKERD_SIM_SEED=", seed), fmt.Sprint("LOCKERD_SIM_SEEDS=", 1+spareSeeds),
	}
	return check{simulationPackage, "TestSimulatedFates", verdict, env}
}

// search is the search of all orders of events.
func search(verdict string) check {
	return check{evidence, "TestAllOrdersOfEvents", verdict, nil}
}

// ownTest is an ordinary test of a package.
func ownTest(pkg, test string) check { return check{pkg, test, "--- FAIL: " + test, nil} }

// TestMistakesFitTheCode is quick, and fails when the code of a mistake has changed.
func TestMistakesFitTheCode(t *testing.T) { patchesFor(t, mistakes) }

func TestMistakesAreNoticed(t *testing.T) {
	if !testenv.Thorough() {
		t.Skip("it is part of make sim")
	}
	var packages []string
	for _, m := range mistakes {
		packages = append(packages, m.noticedBy.pkg)
	}
	slices.Sort(packages)
	tests := build(t, mistakes, slices.Compact(packages)...)
	for _, m := range mistakes {
		t.Run(m.name, func(t *testing.T) {
			t.Parallel()
			out := tests.run(t, m, m.noticedBy)
			if !regexp.MustCompile(m.noticedBy.verdict).MatchString(out) {
				t.Errorf("%s, but %s %v does not say %q:\n%s", m.about, m.noticedBy.test, m.noticedBy.env, m.noticedBy.verdict, out)
			}
			t.Log(cmp.Or(failureLine.FindString(out), m.noticedBy.test))
		})
	}
}

// failureLine matches the first line of a failed simulation. Its groups are the seed and the verdict.
var failureLine = regexp.MustCompile(`seed (\d+): ([A-Z]+(?: [A-Z]+\b)*).*`)

var (
	tryFile  = flag.String("file", "", "for TestTry: the file of a new mistake, relative to the module")
	tryOld   = flag.String("old", "", "for TestTry: the text to replace")
	tryNew   = flag.String("new", "", "for TestTry: its replacement")
	tryFocus = flag.String("focus", "", "for TestTry: the value of LOCKERD_SIM_FOCUS")
	trySeeds = flag.Int("seeds", 600, "for TestTry: the number of seeds")
)

// TestTry passes if the simulation or the search notices the mistake of the flags. It prints the check for the list.
func TestTry(t *testing.T) {
	if *tryFile == "" {
		t.Skip("it needs the flags -file, -old and -new")
	}
	m := mistake{name: "new", about: "from the flags", file: *tryFile, old: *tryOld, new: *tryNew}
	allFaults, allOrders := simulation("", 1, ""), search("")
	allFaults.env = []string{"LOCKERD_SIM_FOCUS=" + *tryFocus, fmt.Sprint("LOCKERD_SIM_SEEDS=", *trySeeds)}
	tests := build(t, []mistake{m}, allFaults.pkg, allOrders.pkg)

	out := tests.run(t, m, allFaults)
	if failure := failureLine.FindStringSubmatch(out); failure != nil {
		t.Logf("the simulation notices it:\n%s", out)
		t.Logf("for the list: simulation(%q, %s, %q)", *tryFocus, failure[1], failure[2])
		return
	}
	if !strings.HasPrefix(out, "PASS") {
		t.Fatalf("the simulation fails without a verdict:\n%s", out)
	}
	out = tests.run(t, m, allOrders)
	if strings.HasPrefix(out, "PASS") {
		t.Fatalf("neither %d seeds nor the search notice it", *trySeeds)
	}
	t.Logf("only the search notices it:\n%s", out)
}
