package sitefiles

import (
	"io"
	"os"
	"path/filepath"

	"github.com/lockerd/lockerd/internal/settings/tomlfile"
)

const maxConfig = 1 << 20 // bytes of a lockerd.toml that are read

// LimitsAgents reports whether the configuration that belongs to a server's key file sets limit-agents. In a
// folder of lockctl init, that configuration is beside the key. On a server, it is beside the key's directory.
func LimitsAgents(keyFile string) bool {
	dir, err := filepath.Abs(filepath.Dir(keyFile))
	return err == nil && (setsLimit(filepath.Join(dir, "lockerd.toml")) || setsLimit(dir+".toml"))
}

func setsLimit(path string) bool {
	f, err := os.Open(path)
	if err != nil {
		return false
	}
	defer f.Close()
	text, err := io.ReadAll(io.LimitReader(f, maxConfig))
	if err != nil {
		return false
	}
	var config struct {
		Limit bool `toml:"limit-agents"`
	}
	_, err = tomlfile.Decode(string(text), &config)
	return err == nil && config.Limit
}
