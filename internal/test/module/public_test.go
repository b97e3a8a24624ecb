package module_test

import (
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// The public packages are those that make apidiff compares.
func TestOnlyPublicPackagesPromiseTheirNames(t *testing.T) {
	script, err := os.ReadFile("scripts/apidiff")
	list := regexp.MustCompile(`for package in ([^;]+);`).FindSubmatch(script)
	if list == nil {
		t.Fatal("cannot read the list of public packages: ", err)
	}
	public, found := strings.Fields(string(list[1])), 0
	for dir, files := range packages(t) {
		if slices.Contains(strings.Split(dir, "/"), "internal") {
			continue
		}
		for _, name := range files {
			f := parse(t, name)
			if f.Doc == nil || f.Name.Name == "main" || strings.HasSuffix(name, "_test.go") {
				continue
			}
			isPublic := slices.Contains(public, dir)
			if isPublic {
				found++
			}
			if warns := strings.Contains(strings.Join(strings.Fields(f.Doc.Text()), " "), "names may change"); warns == isPublic {
				t.Errorf("%s: the package comment says that its names may change: %v, want %v", name, warns, !isPublic)
			}
		}
	}
	if found != len(public) {
		t.Errorf("found %d of the public packages %v", found, public)
	}
}

func TestAPIDiffAcceptsOnlyTheAnnouncedChange(t *testing.T) {
	const change = "client: Try: changed from func() to func(int)"
	for _, c := range []struct {
		name, steps, report string
		passes              bool
	}{
		{"no change", "", "", true},
		{"an addition", "", "Compatible changes:\n- client: Try: added", true},
		{"the exact change", "## Upgrade from format 16\n- Pass 0: `client: Try: changed\n  from func() to func(int)`.", "Incompatible changes:\n- " + change, true},
		{"below a group's heading", "## Upgrade from format 16\n### Go programs\n- `" + change + "`", "Incompatible changes:\n- " + change, true},
		{"only the name", "## Upgrade from format 16\n- `Try` gives up.", "Incompatible changes:\n- " + change, false},
		{"another change", "## Upgrade from format 16\n- `client: Try: changed from func() to func(bool)`", "Incompatible changes:\n- " + change, false},
		{"another package", "## Upgrade from format 16\n- `freezer: Try: removed`", "Incompatible changes:\n- client: Try: removed", false},
		{"another section", "## Upgrade from format 16\n## Which steps apply\n- `" + change + "`", "Incompatible changes:\n- " + change, false},
		{"an unknown heading", "", "Other changes:\n- " + change, false},
	} {
		awk := exec.Command("awk", "-f", "scripts/apidiff.awk", t.TempDir()+"/steps", "-")
		err := os.WriteFile(awk.Args[3], []byte(c.steps), 0o600)
		if err != nil {
			t.Fatal(err)
		}
		awk.Stdin = strings.NewReader(c.report)
		out, err := awk.CombinedOutput()
		if (err == nil) != c.passes || strings.Contains(string(out), "BREAK") == c.passes {
			t.Errorf("%s: got %v, want a pass: %v\n%s", c.name, err, c.passes, out)
		}
	}
}
