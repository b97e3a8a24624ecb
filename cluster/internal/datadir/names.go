package datadir

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/lockerd/lockerd/internal/host/atomicfile"
)

const (
	// NamesFile is the file in which a server stores the names of the other servers. Raft's
	// configuration has only their ids and addresses. If all servers were stopped and one does
	// not come back, the others know its name only from this file.
	NamesFile = "names.json"

	maxNames = 1 << 20 // bytes
)

// LoadNames reads the names of servers by id. If the file does not exist, it returns no names
// and no error.
func LoadNames(dir string) (map[string]string, error) {
	f, err := os.Open(filepath.Join(dir, NamesFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read the names of servers: %w", err)
	}
	defer f.Close()
	names := make(map[string]string)
	if err := json.NewDecoder(io.LimitReader(f, maxNames)).Decode(&names); err != nil {
		return nil, fmt.Errorf("read the names of servers in %s: %w", f.Name(), err)
	}
	return names, nil
}

// SaveNames writes the names of servers by id.
func SaveNames(dir string, names map[string]string) error {
	b, err := json.MarshalIndent(names, "", "\t")
	if err == nil {
		err = atomicfile.Write(filepath.Join(dir, NamesFile), append(b, '\n'), 0o600)
	}
	if err != nil {
		return fmt.Errorf("save the names of servers: %w", err)
	}
	return nil
}
