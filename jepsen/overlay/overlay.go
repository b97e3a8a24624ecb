package overlay

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
)

// Patch replaces Old by New in File, where Old must occur exactly once. File is relative to the
// source tree, to a module ("github.com/x/y:file.go"), or to the Go tree
// ("go:src/runtime/x.go"). If Old is empty, New is the content of a new file.
type Patch struct {
	File, Old, New string
}

// Write empties dir, writes the patched files there, and returns the arguments that make "go build"
// use them. root is the source tree. A downloaded toolchain refuses patches to the Go tree; use Command for these.
func Write(ctx context.Context, root, dir string, patches []Patch) ([]string, error) {
	return newWriter(ctx, root, dir).write(patches)
}

// Command writes the patched files as Write does, and returns a "go build" in root that uses them. Append
// further flags and the packages to its Args. If a patch changes the Go tree of a downloaded toolchain,
// the command runs a copy of that toolchain, which stays in the user's cache folder.
func Command(ctx context.Context, root, dir string, patches []Patch) (*exec.Cmd, error) {
	w := newWriter(ctx, root, dir)
	if slices.ContainsFunc(patches, func(p Patch) bool { return strings.HasPrefix(p.File, "go:") }) {
		err := w.leaveModuleCache()
		if err != nil {
			return nil, err
		}
	}
	args, err := w.write(patches)
	if err != nil {
		return nil, err
	}
	return w.goCommand(append([]string{"build"}, args...)...), nil
}

type writer struct {
	ctx       context.Context
	root, dir string
	toolchain string            // the folder of a copied toolchain, or "" for the go in PATH
	replace   map[string]string // patched copies, by the path of the original file
	modules   map[string]string // directories of copied modules, by module path
}

func newWriter(ctx context.Context, root, dir string) *writer {
	return &writer{ctx: ctx, root: root, dir: dir, replace: map[string]string{}, modules: map[string]string{}}
}

func (w *writer) write(patches []Patch) ([]string, error) {
	if err := os.RemoveAll(w.dir); err != nil {
		return nil, fmt.Errorf("write an overlay: %w", err)
	}
	if err := os.MkdirAll(w.dir, 0o755); err != nil {
		return nil, fmt.Errorf("write an overlay: %w", err)
	}
	for _, p := range patches {
		if err := w.patch(p); err != nil {
			return nil, err
		}
	}
	return w.finish()
}

func (w *writer) patch(p Patch) error {
	where, name, ok := strings.Cut(p.File, ":")
	var path string
	switch {
	case !ok:
		path = filepath.Join(w.root, p.File)
	case where == "go":
		goroot, err := w.goTool("env", "GOROOT")
		if err != nil {
			return err
		}
		path = filepath.Join(goroot, name)
	default:
		// An overlay cannot replace files in the module cache, so the whole module is replaced
		// by a copy.
		dir, err := w.module(where)
		if err != nil {
			return err
		}
		return rewrite(filepath.Join(dir, name), filepath.Join(dir, name), p)
	}
	from, copied := w.replace[path]
	if !copied {
		from = path
		w.replace[path] = filepath.Join(w.dir, fmt.Sprintf("%d-%s", len(w.replace), filepath.Base(path)))
	}
	return rewrite(from, w.replace[path], p)
}

// module copies a module to w.dir, unless it was copied before.
func (w *writer) module(path string) (string, error) {
	if dir, ok := w.modules[path]; ok {
		return dir, nil
	}
	from, err := w.goTool("list", "-m", "-f", "{{.Dir}}", path)
	if err != nil {
		return "", err
	}
	dir := filepath.Join(w.dir, "module-"+filepath.Base(path))
	if err := os.CopyFS(dir, os.DirFS(from)); err != nil {
		return "", fmt.Errorf("copy %s: %w", path, err)
	}
	w.modules[path] = dir
	return dir, nil
}

const allowLinknames = "-ldflags=-checklinkname=0"

// finish writes the files that tell the command "go build" where the copies are. It returns
// the arguments for this command.
func (w *writer) finish() (args []string, err error) {
	if len(w.replace) > 0 {
		b, err := json.MarshalIndent(map[string]any{"Replace": w.replace}, "", "  ")
		if err != nil {
			return nil, err
		}
		file := filepath.Join(w.dir, "overlay.json")
		if err := os.WriteFile(file, b, 0o644); err != nil {
			return nil, fmt.Errorf("write an overlay: %w", err)
		}
		args = append(args, "-overlay", file, allowLinknames)
	}
	if len(w.modules) == 0 {
		return args, nil
	}
	mod, err := os.ReadFile(filepath.Join(w.root, "go.mod"))
	if err != nil {
		return nil, fmt.Errorf("write an overlay: %w", err)
	}
	sum, err := os.ReadFile(filepath.Join(w.root, "go.sum"))
	if err != nil {
		return nil, fmt.Errorf("write an overlay: %w", err)
	}
	for path, dir := range w.modules {
		mod = append(mod, fmt.Sprintf("\nreplace %s => %s\n", path, dir)...)
	}
	file := filepath.Join(w.dir, "go.mod")
	err = errors.Join(os.WriteFile(file, mod, 0o644), os.WriteFile(filepath.Join(w.dir, "go.sum"), sum, 0o644))
	return append(args, "-modfile", file), err
}

// rewrite writes a patched copy of a file. It can also patch a file in place.
func rewrite(from, to string, p Patch) error {
	text := p.New
	if p.Old != "" {
		b, err := os.ReadFile(from)
		if err != nil {
			return fmt.Errorf("patch: %w", err)
		}
		if text, err = apply(string(b), p); err != nil {
			return err
		}
	}
	// Remove the old file first, so that it need not be writable.
	if err := os.Remove(to); err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("patch: %w", err)
	}
	return os.WriteFile(to, []byte(text), 0o644)
}

func (w *writer) goCommand(args ...string) *exec.Cmd {
	cmd := exec.CommandContext(w.ctx, "go", args...)
	cmd.Dir = w.root
	if w.toolchain != "" {
		cmd.Path = filepath.Join(w.toolchain, "bin/go")
		cmd.Env = append(cmd.Environ(), "GOROOT="+w.toolchain)
	}
	return cmd
}

func (w *writer) goTool(args ...string) (string, error) {
	b, err := w.goCommand(args...).Output()
	if err != nil {
		return "", fmt.Errorf("go %s: %w", strings.Join(args, " "), err)
	}
	return strings.TrimSpace(string(b)), nil
}

// errMoved means that the source has changed since a patch was written.
var errMoved = errors.New("the text to be replaced must occur exactly once")

func apply(text string, p Patch) (string, error) {
	if n := strings.Count(text, p.Old); n != 1 {
		return "", fmt.Errorf("patch %s: %w, but occurs %d times: %q", p.File, errMoved, n, p.Old)
	}
	return strings.Replace(text, p.Old, p.New, 1), nil
}
