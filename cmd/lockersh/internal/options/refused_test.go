package options

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/internal/settings/clientconfig"
)

func TestWhatIsClearInARefusedLine(t *testing.T) {
	const nothing = "[]  [] "
	for line, want := range map[string]string{ // the locks, the job, the hosts and the port
		"--lock db --job j echo >log":                  "[db] j [] ",
		"--lock db --job j":                            "[db] j [] ",
		"--timeout --lock db --job j x":                "[db] j [] ",
		"--timeout '' --lock db --job j x":             "[db] j [] ",
		"--ttl 5 --lock db --job j --dhost h x":        "[db] j [h] ",
		"--lok x --lock db --job j --port 7 -- x":      "[db] j [] 7",
		"--lock db --job j --timeout tool --job other": "[db] j [] ",
		"--lock db --bogus tool --job secret":          "[db]  [] ",
		"--lock a:b --all --job j --bogus x":           "[a b] j [] ",
		"--take cpu=2 --job j --bogus x":               "[cpu] j [] ",

		"--lock --job j x":        "[] j [] ",
		"--lock '' --job j x":     "[] j [] ",
		"--job j --lock tool":     "[] j [] ",
		"--job j --lock ./x tool": "[] j [] ",
		"--job j --lock a:b tool": "[] j [] ",

		"--lock db --job j --dhost '' x":          nothing,
		"--lock db --job j --port -- x":           nothing,
		"--lock db --job j --local --dhost h x":   nothing,
		"--lock db --job j --bogus v --dhost h x": nothing,
		"--lock db --job --once 1h x":             nothing,
		"--lock db --job j --release x":           nothing,
		"--lock db --job j --bogus --help":        nothing,
	} {
		args := strings.Split(strings.ReplaceAll(line, "''", ""), " ")
		at := site{goos: "linux"}
		_, err := at.read(args)
		o := at.salvage(args).locker
		got := fmt.Sprint(o.Locks, " ", o.Job.Name, " ", o.Hosts, " ", o.Port)
		if err == nil || got != want {
			t.Errorf("%s: got %q and the error %v, want %q", line, got, err, want)
		}
	}
}

func TestRefusedLineKeepsTheLocalServerOfTheDefaults(t *testing.T) {
	at := site{goos: "linux", Config: clientconfig.Config{Lockersh: []clientconfig.Default{{Name: "local", Value: "true"}}}}
	if at.salvage([]string{"--job", "j"}).locker.Dial == nil {
		t.Error("the report would go to the default port")
	}
}

func FuzzSalvageIgnoresTheCommand(f *testing.F) {
	f.Add("--timeout --lock a -nw5 --bogus x")
	f.Fuzz(func(t *testing.T, line string) {
		const secret = "se cret" // no word of the line has a blank
		o := site{goos: "linux"}.salvage(append(strings.Split(line, " "), "--", "--job", secret, "--lock", secret)).locker
		if o.Job.Name == secret || slices.Contains(o.Locks, secret) {
			t.Errorf("%q has read the command", line)
		}
	})
}
