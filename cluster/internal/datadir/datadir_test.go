package datadir

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/internal/rules/ident"
	"github.com/lockerd/lockerd/pidprobe"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestPastBootsAreRemembered(t *testing.T) {
	dir := t.TempDir()
	note := func(m Machine) []string {
		t.Helper()
		id, err := Open(dir)
		must(t, err)
		past, err := id.NoteBoot(m)
		must(t, err)
		return past
	}
	for i, c := range []struct {
		m    Machine
		past string
	}{
		{Machine{}, ""},
		{Machine{"a", "1", ""}, ""},
		{Machine{"a", "1", ""}, ""},
		{Machine{"a", "2", ""}, "1"},
		{Machine{}, ""},
		{Machine{"a", "2", ""}, "1"},
		{Machine{"a", "3", ""}, "1 2"},
		{Machine{"a", "1", ""}, "2 3"}, // a virtual machine was set back to an older snapshot
		{Machine{"b", "4", ""}, ""},
		{Machine{"b", "5", ""}, "4"},
		{Machine{"a", "6", ""}, ""},
		{Machine{"a", "7", "card"}, "6"},
		{Machine{"a", "8", "card"}, "6 7"},
		{Machine{"a", "9", "card of a clone"}, ""},
	} {
		if got := strings.Join(note(c.m), " "); got != c.past {
			t.Errorf("step %d, %+v: past boots %q, want %q", i, c.m, got, c.past)
		}
	}
	for i := range 2 * maxPast {
		note(Machine{"a", fmt.Sprint("x", i), ""})
	}
	past := note(Machine{"a", fmt.Sprint("x", 2*maxPast-1), ""})
	if len(past) != maxPast || past[maxPast-1] != fmt.Sprint("x", 2*maxPast-2) {
		t.Errorf("got %d boots, want the last %d: %q", len(past), maxPast, past)
	}
	info, err := os.Stat(filepath.Join(dir, IdentityFile))
	must(t, err)
	if info.Mode().Perm() != 0o600 {
		t.Errorf("got mode %v, want 0600: the file has the machine id", info.Mode())
	}
}

// TestThisMachineHasTheBootID compares the result of ThisMachine with the boot id of the
// kernel. In a container, ThisMachine returns an empty Machine.
func TestThisMachineHasTheBootID(t *testing.T) {
	m := ThisMachine("h")
	boot, namespace, _ := strings.Cut(pidprobe.Here(), "/")
	if _, err := os.Stat(machineIDFile); err != nil || namespace != ident.HostNamespace {
		if m != (Machine{}) {
			t.Errorf("in a container, or without a machine id: got %+v, want it empty", m)
		}
		return
	}
	if m.Boot != boot || !strings.HasSuffix(m.Name, " h") {
		t.Errorf("got %+v, want boot %s and a name that ends in h", m, boot)
	}
	if got := ThisMachine(""); got != (Machine{}) {
		t.Errorf("without a host name: got %+v, want it empty", got)
	}
}

// TestDamagedNamesFileCanBeReplaced loads damaged files, which gives an error, and saves a good
// one over them.
func TestDamagedNamesFileCanBeReplaced(t *testing.T) {
	dir := t.TempDir()
	for _, text := range []string{"", "{", "[]", `{"a":1}`} {
		must(t, os.WriteFile(filepath.Join(dir, NamesFile), []byte(text), 0o600))
		if names, err := LoadNames(dir); err == nil {
			t.Errorf("load %q: got %v, want an error", text, names)
		}
	}
	must(t, SaveNames(dir, map[string]string{"a": "n1"}))
	if names, err := LoadNames(dir); err != nil || names["a"] != "n1" {
		t.Errorf("got %v, %v; want the name n1 for the id a", names, err)
	}
}
