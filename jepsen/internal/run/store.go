package run

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/lockerd/lockerd/jepsen/internal/check"
	"github.com/lockerd/lockerd/jepsen/internal/history"
)

// Names of the files of a stored run.
const (
	opsFile    = "history.jsonl"
	ednFile    = "history.edn"
	eventsFile = "events.jsonl"
	endFile    = "end.json"
	configFile = "config.json"
	resultFile = "results.json"
	sumFile    = "summary.json"
)

// save stores the history of a run.
func save(dir string, in check.Input) error {
	var edn bytes.Buffer
	return errors.Join(
		history.WriteEDN(&edn, in.Ops),
		os.WriteFile(filepath.Join(dir, ednFile), edn.Bytes(), 0o644),
		history.WriteLines(filepath.Join(dir, opsFile), in.Ops),
		history.WriteLines(filepath.Join(dir, eventsFile), in.Events),
		writeJSON(filepath.Join(dir, endFile), in.End),
	)
}

// Spare deletes the large files of a stored run: its history and its logs. The configuration,
// the verdicts and the figures stay.
func Spare(dir string) error {
	logs, err := filepath.Glob(filepath.Join(dir, "lockerd-*.log"))
	if err != nil {
		return err
	}
	for _, name := range []string{opsFile, ednFile, eventsFile, clockFile} {
		logs = append(logs, filepath.Join(dir, name))
	}
	for _, path := range logs {
		if e := os.Remove(path); !errors.Is(e, os.ErrNotExist) {
			err = errors.Join(err, e)
		}
	}
	return err
}

// ErrNoHistory means that a stored run has no history, so it cannot be judged.
var ErrNoHistory = errors.New("no history")

// ErrNoRun means that a directory does not hold a run.
var ErrNoRun = errors.New("not a run")

// Load reads a stored run.
func Load(dir string) (in check.Input, err error) {
	if _, err := os.Stat(filepath.Join(dir, opsFile)); errors.Is(err, os.ErrNotExist) {
		why := "the run was interrupted, or has not ended yet"
		if _, err := LoadResults(dir); err == nil {
			why = "jx soak keeps only the figures of runs that passed, unless it is called with --keep"
		}
		return in, fmt.Errorf("%w: %s", ErrNoHistory, why)
	}
	if in.Ops, err = history.ReadFile[history.Op](filepath.Join(dir, opsFile)); err != nil {
		return in, err
	}
	if in.Events, err = history.ReadFile[history.Event](filepath.Join(dir, eventsFile)); err != nil {
		return in, err
	}
	err = readJSON(filepath.Join(dir, endFile), &in.End)
	return in, err
}

// LoadConfig reads the configuration of a stored run.
func LoadConfig(dir string) (c Config, err error) {
	err = readJSON(filepath.Join(dir, configFile), &c)
	if errors.Is(err, os.ErrNotExist) {
		return c, fmt.Errorf("%s is %w: there is no %s in it", dir, ErrNoRun, configFile)
	}
	return c, err
}

// SaveConfig stores the configuration of a run in its directory.
func SaveConfig(c Config) error { return writeJSON(filepath.Join(c.Store, configFile), c) }

// SaveResults stores the verdicts and the figures of a run.
func SaveResults(dir string, results []check.Result, sum Summary) error {
	return errors.Join(writeJSON(filepath.Join(dir, resultFile), results), writeJSON(filepath.Join(dir, sumFile), sum))
}

// LoadSummary reads the figures of a run.
func LoadSummary(dir string) (s Summary, err error) {
	err = readJSON(filepath.Join(dir, sumFile), &s)
	return s, err
}

// LoadResults reads the verdicts of a run.
func LoadResults(dir string) (results []check.Result, err error) {
	err = readJSON(filepath.Join(dir, resultFile), &results)
	return results, err
}

func writeJSON(path string, v any) error {
	b, err := json.MarshalIndent(v, "", "  ")
	if err != nil {
		return fmt.Errorf("store %s: %w", path, err)
	}
	return os.WriteFile(path, append(b, '\n'), 0o644)
}

func readJSON(path string, v any) error {
	b, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	if err := json.Unmarshal(b, v); err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	return nil
}
