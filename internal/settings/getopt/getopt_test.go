package getopt

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/spf13/pflag"
)

func TestParse(t *testing.T) {
	for _, c := range []struct {
		args  string
		mixed bool
		want  string // the options and the words, or the error
	}{
		{"", true, "port= debug=false fork=false []"},
		{"--port 7 --debug", true, "port=7 debug=true fork=false []"},
		{"-port=7 -d", true, "port=7 debug=true fork=false []"},
		{"--PO 7 --Debug", true, "port=7 debug=true fork=false []"},
		{"--p 7", true, "port=7 debug=false fork=false []"}, // --peer is new, so --p still means --port
		{"--pe 7", true, "port= debug=false fork=false [] peer=7"},
		{"--port -7", true, "port=-7 debug=false fork=false []"},
		{"--fork --nofork", true, "port= debug=false fork=false []"},
		{"--fork --no-debug", true, "port= debug=false fork=true []"},
		{"a --port 7 b", true, "port=7 debug=false fork=false [a b]"},
		{"a --port 7 b", false, "port= debug=false fork=false [a --port 7 b]"},
		{"--debug -- --port 7", true, "port= debug=true fork=false [--port 7]"},
		{"a - b", true, "port= debug=false fork=false [a - b]"},
		{"--port", true, "option --port requires a value"},
		{"--debug=1 --fork=false", true, "port= debug=true fork=false []"},
		{"--debug=x", true, `option --debug: "x": wants true or false`},
		{"--no-debug=1", true, "option --no-debug takes no value"},
		{"--nof", true, "port= debug=false fork=false []"},
		{"--no", true, "port= debug=false fork=false []"},
		{"--port --debug", true, "option --port requires a value, and \"--debug\" is an option; is a variable empty?"},
		{"--port=--debug", true, "port=--debug debug=false fork=false []"},
		{"–port 7", true, `"–port" begins with a typographic dash: write --port`},
		{"—DEBUG", false, `"—DEBUG" begins with a typographic dash: write --debug`},
		{"–x -", true, "port= debug=false fork=false [–x -]"},
		{"--noport", true, "unknown option --noport; did you mean --port?"},
		{"--prot 7", true, "unknown option --prot; did you mean --port?"},
		{"--no-debgu", true, "unknown option --no-debgu; did you mean --no-debug?"},
		{"--port -- a", false, `option --port requires a value, and "--" ends the options; is a variable empty?`},
		{"--port=-- a", false, "port=-- debug=false fork=false [a]"},
		{"--x", true, "unknown option --x"},
		{"--=1", true, "unknown option --"},
	} {
		fs := pflag.NewFlagSet("x", pflag.ContinueOnError)
		port := fs.String("port", "", "")
		peer := fs.String("peer", "", "")
		_ = fs.SetAnnotation("peer", New, []string{})
		debug := fs.Bool("debug", false, "")
		fork := fs.Bool("fork", false, "")
		words, err := Parse(fs, strings.Fields(c.args), c.mixed)
		got := fmt.Sprintf("port=%s debug=%v fork=%v %v", *port, *debug, *fork, words)
		if *peer != "" {
			got += " peer=" + *peer
		}
		if err != nil {
			got = err.Error()
		}
		if got != c.want {
			t.Errorf("%q: got %s, want %s", c.args, got, c.want)
		}
	}
}

func TestParseCommand(t *testing.T) {
	for args, want := range map[string]string{
		"--debug a -- b": "[a -- b] false", "--debug -- a b": "[a b] true", "--": "[] true", "": "[] false",
	} {
		fs := pflag.NewFlagSet("x", pflag.ContinueOnError)
		fs.Bool("debug", false, "")
		words, literal, err := ParseCommand(fs, strings.Fields(args))
		if got := fmt.Sprint(words, literal); err != nil || got != want {
			t.Errorf("%q: got %s, %v; want %s", args, got, err, want)
		}
	}
}

// Numbers are decimal, also with leading zeros.
func TestNumbers(t *testing.T) {
	for _, c := range []struct{ option, value, want string }{
		{"int", "010", "10"},
		{"int", " 08\n", "8"},
		{"int", "-007", "-7"},
		{"int", "000", "0"},
		{"int", "0x10", `"0x10": wants a whole number`},
		{"int", "", `"": wants a whole number`},
		{"int", "1e3", `"1e3": wants a whole number`},
		{"int", "99999999999999999999", `"99999999999999999999": wants a whole number`},
		{"uint", "010", "10"},
		{"uint", "-1", `"-1": wants a whole number, 0 or more`},
		{"ints", "12\n034, 5;6\n", "[12,34,5,6]"},
		{"ints", "12.5", `"12.5": wants whole numbers separated by commas`},
		{"ints", "", `"": wants whole numbers separated by commas`},
		{"words", "a, b;c\r\n", "[a,b,c]"},
		{"words", `a"b`, `["a""b"]`},
		{"words", " ,", `" ,": wants words separated by commas`},
		{"duration", "5s\r\n", "5s"},
		{"duration", "30", "30s"},
		{"duration", "1d", "24h0m0s"},
		{"bool", "TRUE ", "true"},
		{"bool", "yes", `"yes": wants true or false`},
		{"seconds", "2000000000", `"2000000000": wants at most 1000000000 seconds`},
		{"seconds", "soon", `"soon": wants a number of seconds, or a time such as 90s, 5m or 2h`},
	} {
		fs := pflag.NewFlagSet("x", pflag.ContinueOnError)
		fs.Int("int", 0, "")
		fs.Uint32("uint", 0, "")
		fs.IntSlice("ints", nil, "")
		fs.StringSlice("words", nil, "")
		fs.Duration("duration", 0, "")
		fs.Bool("bool", false, "")
		fs.Var(new(Seconds), "seconds", "")
		f := fs.Lookup(c.option)
		got := ""
		if err := Set(fs, f, c.value); err != nil {
			got = err.Error()
		} else {
			got = f.Value.String()
		}
		if got != c.want {
			t.Errorf("--%s %q: got %s, want %s", c.option, c.value, got, c.want)
		}
	}
}

func FuzzParse(f *testing.F) {
	f.Add("--port\x007\x00--no-debug")
	f.Add("--p=\x00–fork\x00--\x00x")
	f.Fuzz(func(t *testing.T, line string) {
		fs := pflag.NewFlagSet("x", pflag.ContinueOnError)
		fs.String("port", "", "")
		fs.IntSlice("number", nil, "")
		fs.Bool("debug", false, "")
		fs.Bool("fork", false, "")
		fs.Bool("nofork", false, "")
		args := strings.Split(line, "\x00")
		words, err := Parse(fs, args, true)
		if err != nil && strings.ContainsAny(err.Error(), "\n\r\x1b") {
			t.Errorf("%q: the error %q is not one line of text", line, err)
		}
		if len(words) > len(args) {
			t.Errorf("%q: got more words than arguments: %q", line, words)
		}
	})
}

func TestSeconds(t *testing.T) {
	for text, want := range map[string]time.Duration{
		"0": 0, "5": 5 * time.Second, "1.5": 1500 * time.Millisecond, "2m": 2 * time.Minute, "1e9": 1e9 * time.Second,
		"-5": -5 * time.Second, "-1m": -time.Minute,
	} {
		var s SignedSeconds
		if err := s.Set(text); err != nil || time.Duration(s) != want {
			t.Errorf("SignedSeconds %s: got %v, %v; want %v", text, time.Duration(s), err, want)
		}
		unsigned := Seconds(7)
		err := unsigned.Set(text)
		if want < 0 && (err == nil || unsigned != 7) || want >= 0 && (err != nil || time.Duration(unsigned) != want) {
			t.Errorf("Seconds %s: got %v, %v; want %v, or an error if it is negative", text, time.Duration(unsigned), err, want)
		}
	}
	for _, text := range []string{"", "x", "1e10", "-1e10", "NaN", "Inf", "1e999", "5x"} {
		var s SignedSeconds
		if err := s.Set(text); err == nil {
			t.Errorf("%q: got %v, want an error", text, time.Duration(s))
		}
	}
	if s := Seconds(90500 * time.Millisecond); s.String() != "90.5" {
		t.Errorf("got %s, want 90.5", s.String())
	}
}

func TestStatus(t *testing.T) {
	p := Program{Statuses: []Status{{io.EOF, 3}, {io.ErrUnexpectedEOF, 4}}}
	for err, want := range map[error]int{
		io.EOF: 3, fmt.Errorf("read: %w", io.ErrUnexpectedEOF): 4, errors.Join(io.ErrUnexpectedEOF, io.EOF): 3, io.ErrNoProgress: ExitInternal,
	} {
		if got := p.Status(err); got != want {
			t.Errorf("%v: got status %d, want %d", err, got, want)
		}
	}
}

func TestActions(t *testing.T) {
	for args, want := range map[string]string{
		"--stop --run": "stop run fd=0 []",
		"--run --stop": "run stop fd=0 []",
		"-F 7":         "fd=7 []",
		"--fd=-1":      `invalid argument "-1" for "-F, --fd" flag: it is not the number of a file descriptor`,
		"--fd x":       `invalid argument "x" for "-F, --fd" flag: it is not the number of a file descriptor`,
		"--run=no":     `invalid argument "no" for "--run" flag: it takes no value`,
	} {
		fs := pflag.NewFlagSet("x", pflag.ContinueOnError)
		fs.SetOutput(io.Discard)
		act := Actions{fs}
		got, fd := "", 0
		act.Alone("run", "", "", func() { got += "run " })
		act.Alone("stop", "", "", func() { got += "stop " })
		act.With("fd", "F", "N", "", Descriptor(&fd))
		if err := fs.Parse(strings.Fields(args)); err != nil {
			got = err.Error()
		} else {
			got += fmt.Sprintf("fd=%d %v", fd, fs.Args())
		}
		if got != want {
			t.Errorf("%s: got %s, want %s", args, got, want)
		}
	}
}

// The negative form of one option may be the name of another option: cr_checkpoint has
// --clobber and --noclobber.
func TestExactNameIsNeverAmbiguous(t *testing.T) {
	fs := pflag.NewFlagSet("x", pflag.ContinueOnError)
	clobber, noclobber := fs.Bool("clobber", false, ""), fs.Bool("noclobber", false, "")
	if _, err := Parse(fs, []string{"--noclobber"}, false); err != nil || *clobber || !*noclobber {
		t.Errorf("--noclobber: got clobber %v, noclobber %v, error %v", *clobber, *noclobber, err)
	}
}
