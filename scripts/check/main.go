// Command check runs the checks that a change can break, and says what it leaves out. It is make check.
//
// Git names the changed files (changes.go). The Go sources say which package imports which, and which
// test reads a file or builds a program (tree.go and source.go). tables.go has the little that the
// sources do not say. choose.go finds the tests, plan.go puts all steps in order, and run.go runs them.
// In doubt, a test is chosen.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"
)

func main() {
	base := flag.String("base", "", "compare the working tree with this `commit` (default: where the branch has left the main line)")
	dry := flag.Bool("n", false, "only print the plan")
	flag.Parse()
	if flag.NArg() > 0 {
		flag.Usage()
		os.Exit(2)
	}
	err := check(*base, *dry)
	if err != nil {
		fmt.Fprintln(os.Stderr, "check:", err)
		os.Exit(1)
	}
}

func check(base string, dry bool) error {
	start := time.Now()
	p, err := prepare(base)
	if err != nil {
		return err
	}
	printList("Chosen tests", p.reasons)
	printList("Steps", titles(p.first))
	printList("Then", titles(p.then))
	printList("Beside these", titles(p.beside))
	printList("No check knows", p.unknown)
	if !dry {
		ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
		defer stop()
		fmt.Println()
		r := newRunner(os.Stdout)
		err = r.run(ctx, p)
		if err != nil {
			return err
		}
		printList(fmt.Sprintf("Skipped tests (%d)", r.countSkipped()), r.skippedByReason())
	}
	printList("Left out", p.leftOut)
	if len(p.unknown) > 0 {
		return fmt.Errorf("no step has failed, but no check knows %s: add a rule to scripts/check/tables.go, or let git ignore it", some(p.unknown))
	}
	if dry {
		fmt.Println("\nThis is only the plan. No check has run.")
	} else {
		fmt.Printf("\nThe chosen checks have passed in %v.\n", time.Since(start).Round(time.Second))
	}
	return nil
}

// prepare makes the plan for the checkout in the current directory, and sets the environment of its steps.
func prepare(base string) (plan, error) {
	makefile, err := os.ReadFile("Makefile")
	if err != nil {
		return plan{}, errors.New("there is no Makefile here: run make check in the top folder")
	}
	if base == "" {
		var mainLine string
		base, mainLine = defaultBase()
		fmt.Printf("The commits of %s count as checked. BASE chooses another base.\n", mainLine)
	}
	changes, err := changesSince(base)
	if err != nil {
		return plan{}, err
	}
	if len(changes) == 0 {
		return plan{}, fmt.Errorf("nothing has changed since %s: name an earlier commit, as in make check BASE=HEAD~1", base)
	}
	fmt.Printf("Changed files since %s: %d\n", base, len(changes))
	files, err := gitPaths("ls-files", "-z", "--cached", "--others", "--exclude-standard")
	if err != nil {
		return plan{}, err
	}
	t, err := loadTree(os.DirFS("."), files)
	if err != nil {
		return plan{}, err
	}
	err = adoptGateEnv()
	if err != nil {
		return plan{}, err
	}
	return makePlan(choose(t, changes), string(makefile), hostHas), nil
}

func printList(heading string, lines []string) {
	if len(lines) > 0 {
		fmt.Printf("\n%s:\n  %s\n", heading, strings.Join(lines, "\n  "))
	}
}

// some names the first few of a list.
func some(names []string) string {
	const shown = 3
	if len(names) <= shown {
		return strings.Join(names, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(names[:shown], ", "), len(names)-shown)
}
