package client_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/client/lockertest"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

func TestManualExamplesRunInAnotherModule(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	dir := t.TempDir()
	root, err := filepath.Abs("..")
	wantError(t, "Abs", err, nil)
	read := func(name string) string {
		text, err := os.ReadFile(filepath.Join(root, name))
		wantError(t, name, err, nil)
		return string(text)
	}
	write := func(name, text string) {
		wantError(t, name, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600), nil)
	}
	// With all our requirements, the build needs only the modules that this test was built from.
	const module = "github.com/lockerd/lockerd"
	requirements := strings.Replace(read("go.mod"), "module "+module, "module example.com/user", 1)
	write("go.mod", fmt.Sprintf("%s\nrequire %s v0.0.0\nreplace %[2]s => %q\n", requirements, module, root))
	write("go.sum", read("go.sum"))
	write("client.toml", fmt.Sprintf("servers = [%q]\n", lockertest.Start(t).Addr()))

	examples := regexp.MustCompile("(?s)```go\n(package .*?)```").FindAllStringSubmatch(read("docs/guides/clients.md"), -1)
	if len(examples) < 3 {
		t.Fatalf("docs/guides/clients.md has %d Go examples, want at least 3", len(examples))
	}
	for _, example := range examples {
		args, want := []string{"run", "main.go"}, `^(\w+ with fence [1-9]\d*\n)+$`
		if !strings.HasPrefix(example[1], "package main") {
			args, want = []string{"test", "-vet=off", "-count=1", "-v", "user_test.go"}, "--- PASS"
		}
		write(args[len(args)-1], example[1])
		c := exec.CommandContext(t.Context(), "go", args...)
		c.Dir = dir
		c.Env = append(c.Environ(), "GOWORK=off", "GOPROXY=off", "LOCKERD_CLIENT_CONFIG=client.toml")
		if out, err := c.CombinedOutput(); err != nil || !regexp.MustCompile(want).Match(out) {
			t.Errorf("%s\nended with %v:\n%s", example[1], err, out)
		}
	}
}
