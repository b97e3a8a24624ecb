package docker

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
)

// buildx ties the choice of a builder to the value of DOCKER_HOST, and drops the choice when it sees
// another value. It also stores that value in the builders that it creates. The job's DOCKER_HOST is
// its own, so this file translates in both directions. Errors only cost the choice, and are ignored.

// choice is the file "current" of buildx.
type choice struct {
	Key, Name string
	Global    bool
}

// buildxDir returns the directory of buildx outside the job.
func buildxDir() string {
	dir, _ := filepath.Abs(cmp.Or(os.Getenv("BUILDX_CONFIG"), filepath.Join(ConfigDir(os.Getenv), "buildx")))
	return dir
}

func (s *Setup) jobBuildx() string { return filepath.Join(s.Dir, "buildx") }

// LendBuilder returns a BUILDX_CONFIG in which the user's builder is chosen for the job too, or "" if
// the user has chosen none. All files but the choice are links to the user's.
func (s *Setup) LendBuilder() string {
	var c choice
	_ = ReadFile(filepath.Join(s.Buildx, "current"), &c)
	if c.Global && c.Name != "" {
		return ""
	}
	if c.Name == "" || c.Key != s.Endpoint {
		name, _ := os.ReadFile(fmt.Sprintf("%s/defaults/%.10x", s.Buildx, sha256.Sum256([]byte(s.Endpoint))))
		c.Name = string(name)
	}
	dir := s.jobBuildx()
	if c.Name == "" || os.Mkdir(dir, 0o700) != nil {
		return ""
	}
	entries, _ := os.ReadDir(s.Buildx)
	for _, entry := range entries {
		if entry.Name() != "current" {
			_ = os.Symlink(filepath.Join(s.Buildx, entry.Name()), filepath.Join(dir, entry.Name()))
		}
	}
	text, _ := json.Marshal(choice{Key: s.Host(), Name: c.Name}) // cannot fail for these types
	for _, name := range []string{"current", "lent"} {
		_ = os.WriteFile(filepath.Join(dir, name), text, 0o600)
	}
	return dir
}

// ReturnBuilder keeps the builders that the job has created or chosen usable after the job.
func (s *Setup) ReturnBuilder() {
	var lent, left choice
	current := filepath.Join(s.Buildx, "current")
	_ = ReadFile(filepath.Join(s.jobBuildx(), "lent"), &lent)
	err := ReadFile(filepath.Join(s.jobBuildx(), "current"), &left)
	if err == nil && left != lent {
		s.translate(filepath.Join(s.jobBuildx(), "current"), current)
	}
	s.translate(current, current)
	builders, _ := os.ReadDir(filepath.Join(s.Buildx, "instances"))
	for _, builder := range builders {
		path := filepath.Join(s.Buildx, "instances", builder.Name())
		s.translate(path, path)
	}
}

// translate copies a JSON file that names the relay, and names the engine instead.
func (s *Setup) translate(from, to string) {
	relay, _ := json.Marshal(s.Host())
	engine, _ := json.Marshal(s.Endpoint)
	var text json.RawMessage
	if ReadFile(from, &text) != nil || !bytes.Contains(text, relay) {
		return
	}
	draft := filepath.Join(filepath.Dir(to), "."+filepath.Base(s.Dir))
	err := os.WriteFile(draft, bytes.ReplaceAll(text, relay, engine), 0o600)
	if err != nil || os.Rename(draft, to) != nil {
		_ = os.Remove(draft)
	}
}
