package main

import (
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/settings/getopt"
)

// eachFlag calls do for every option of every command.
func eachFlag(do func(*cobra.Command, *pflag.Flag)) {
	var walk func(*cobra.Command)
	walk = func(c *cobra.Command) {
		c.LocalFlags().VisitAll(func(f *pflag.Flag) { do(c, f) })
		for _, sub := range c.Commands() {
			walk(sub)
		}
	}
	walk(newRoot(new(program)))
}

func TestIntegerOptionsAreDecimal(t *testing.T) {
	eachFlag(func(c *cobra.Command, f *pflag.Flag) {
		if !strings.HasPrefix(strings.TrimPrefix(f.Value.Type(), "u"), "int") {
			return
		}
		if err := f.Value.Set("010"); err != nil || strings.Trim(f.Value.String(), "[]") != "10" {
			t.Errorf("%s --%s 010 is read as %s, %v", c.CommandPath(), f.Name, f.Value, err)
		}
	})
}

func TestEmptyOptionsAreRefused(t *testing.T) {
	eachFlag(func(c *cobra.Command, f *pflag.Flag) {
		if kind := f.Value.Type(); kind != "string" && kind != "stringSlice" {
			return
		}
		root := newRoot(new(program))
		c, _, err := root.Find(strings.Fields(c.CommandPath())[1:])
		if err != nil {
			t.Fatal(err)
		}
		if err = c.ParseFlags([]string{"--" + f.Name, ""}); err == nil {
			err = root.PersistentPreRunE(c, nil)
		}
		if f.Name == "reason" || f.Name == "by" || f.Name == "lock" && (c.Name() == "locks" || c.Name() == "watch") {
			if err != nil && strings.Contains(err.Error(), "is empty") {
				t.Errorf("%s --%s: got %v, want that the option may be empty", c.CommandPath(), f.Name, err)
			}
		} else if err == nil || !strings.Contains(err.Error(), "--"+f.Name) || !strings.Contains(err.Error(), "is empty") {
			t.Errorf("%s --%s: got %v, want that the option is empty", c.CommandPath(), f.Name, err)
		}
	})
}

func TestQuotesAroundVariablesAreRemoved(t *testing.T) {
	t.Setenv("LOCKERD_HTTP", `"lock1:1755"`)
	t.Setenv("LOCKERD_ADMIN", "'/x' ")
	p := new(program)
	if newRoot(p); p.where() != "lock1:1755" || p.admin != "/x" {
		t.Errorf("the defaults are %s and %s, want them without quotes", p.where(), p.admin)
	}
}

func TestJSONHasNoControlCharacters(t *testing.T) {
	const raw, escaped = "a\u009b\x7f", `a\u009b\u007f`
	_, shown, _ := lockctl(t, serve(t, &fake{code: 200, body: `{"holds":[{"owner":"` + raw + `"}]}`}), "locks --json")
	var out strings.Builder
	p := &program{out: &getopt.Output{Writer: &out}, json: true}
	_ = p.printJSON(raw)
	_ = p.printEvent(api.Event{}, []byte(`{"owner":"`+raw+`"}`))
	if all := shown + out.String(); strings.Count(all, escaped) != 3 {
		t.Errorf("got %q, want %s three times", all, escaped)
	}
}

func TestDoctorReportsAFullDisk(t *testing.T) {
	addr := serve(t, &fake{code: 200, body: `{"name":"n1","ready":false,"reason":"the disk is nearly full"}`})
	t.Setenv("LOCKERD_ADMIN", t.TempDir()+"/none")
	code, out, errs := lockctl(t, addr, "doctor orders --json")
	if code != exitRefused || !strings.Contains(out, "\"missing\",\n      \"found\": \"n1 is not ready (the disk is nearly full)") {
		t.Errorf("exit code %d, want 1 and the full disk as missing:\n%s%s", code, out, errs)
	}
}
