package getopt

import (
	"encoding/json"
	"os"
	"path/filepath"
	"testing"

	"github.com/spf13/pflag"
)

// command is a [Command] without subcommands and persistent options.
type command struct{ fs *pflag.FlagSet }

func (c command) Flags() *pflag.FlagSet         { return c.fs }
func (command) PersistentFlags() *pflag.FlagSet { return new(pflag.FlagSet) }
func (command) Commands() []command             { return nil }

func TestEveryIntegerTypeIsDecimal(t *testing.T) {
	fs := pflag.NewFlagSet("", pflag.ContinueOnError)
	fs.Int8("a", 0, "")
	fs.Int64("b", 0, "")
	fs.Uint("c", 0, "")
	fs.Uint64("d", 0, "")
	fs.VisitAll(func(f *pflag.Flag) {
		if err := Set(fs, f, "010"); err != nil || f.Value.String() != "10" {
			t.Errorf("%s: 010 is read as %s, %v", f.Value.Type(), f.Value, err)
		}
	})
	usage := fs.FlagUsages()
	Decimal(command{fs})
	if got := fs.FlagUsages(); got != usage {
		t.Errorf("Decimal changed the help to %q, want %q", got, usage)
	}
	const largest = "18446744073709551615"
	if err := fs.Set("d", "0"+largest); err != nil || fs.Lookup("d").Value.String() != largest {
		t.Errorf("got %s, %v; want %s", fs.Lookup("d").Value, err, largest)
	}
}

func TestListsOfPathsAreRecognized(t *testing.T) {
	dir := t.TempDir()
	for _, separator := range []string{" ", "\t", ":", ";", ",", "; ", " ~"} {
		path := filepath.Join(dir, "a"+separator, "b")
		if !IsPathList(path) {
			t.Errorf("%q counts as one path, but it does not exist", path)
		}
		if err := os.MkdirAll(path, 0o700); err != nil {
			t.Fatal(err)
		}
		if IsPathList(path) {
			t.Errorf("%q counts as a list, but it exists", path)
		}
	}
	if path := dir + "/not yet/there"; IsPathList(path) {
		t.Errorf("%q counts as a list", path)
	}
}

func TestControlCharactersAreEscaped(t *testing.T) {
	const text = "é\x1b\x7f\u009b\u202e"
	got := JSON(text)
	var back string
	if err := json.Unmarshal([]byte(got), &back); err != nil || back != text || got != `"é\u001b\u007f\u009b\u202e"`+"\n" {
		t.Errorf("JSON returned %q, which decodes to %q, %v", got, back, err)
	}
	if got, want := Printable(text+"\x9b\n"), `é\x1b\x7f\u009b\u202e\x9b`+"\n"; got != want {
		t.Errorf("Printable returned %q, want %q", got, want)
	}
}
