package checkpoint

import (
	"bytes"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"math"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/procfs"
)

// These are the versions of context files. A file gets the lowest one that describes it.
const (
	firstFormat = 1
	tempFormat  = 2          // it has a TempDir, without which the job must not continue
	imageFormat = tempFormat // the highest one that this release reads
)

// Manifest describes a context file.
type Manifest struct {
	Format    int        `json:"format"`
	ID        string     `json:"id,omitempty"` // random; only copies of the file share it; "" in the oldest files
	Created   time.Time  `json:"created"`
	Host      string     `json:"host"`
	Boot      string     `json:"boot"` // the kernel's boot id (random(4))
	Kernel    string     `json:"kernel"`
	Machine   string     `json:"machine"`      // the hardware type, from uname(2)
	Features  []string   `json:"cpu_features"` // those that CRIU does not compare itself
	CRIU      string     `json:"criu"`
	Target    string     `json:"target"`
	Root      int        `json:"root"` // the pid of the eldest process, the root of the saved tree
	Processes []Process  `json:"processes"`
	Terminals []Terminal `json:"terminals,omitempty"`
	Files     []File     `json:"files,omitempty"`
	Streams   []Stream   `json:"streams,omitempty"` // streams that the restart has to replace
	TCP       string     `json:"tcp,omitempty"`
	Locks     []Lock     `json:"locks,omitempty"`
	Suspended bool       `json:"suspended,omitempty"` // the cluster keeps the locks for the file
	Asker     *Asker     `json:"asker,omitempty"`
	Parts     []Part     `json:"parts"`

	Runtime []RuntimeFile `json:"runtime,omitempty"`
	Temp    *SavedTemp    `json:"temp,omitempty"` // Order.Temp
	// Logs are the outputs that lockersh has given the job. A restart creates one that is missing if the job only appends to it.
	Logs []Path `json:"logs,omitempty"`

	Command      CommandLine   `json:"command,omitempty"`     // Order.Command
	Directory    Path          `json:"directory,omitempty"`   // Order.Directory
	FirstFence   uint64        `json:"first_fence,omitempty"` // Order.FirstFence
	Fingerprints []Fingerprint `json:"fingerprints,omitempty"`
	Positions    []Position    `json:"positions,omitempty"`

	Clocks *Clocks `json:"clocks,omitempty"` // nil if unknown, as in older files
	// Nameless says that the job has mapped memory that no path leads to, such as shared memory or a deleted file.
	Nameless bool `json:"nameless_memory,omitempty"`
	// RanOn says that the job has gone on after this checkpoint, so its files may be ahead of it.
	RanOn bool `json:"ran_on,omitempty"`
	// LocalTemp says that the job has no TMPDIR, or one that is not in the file and that other hosts do not seem to share.
	LocalTemp bool `json:"local_temp,omitempty"`
	// Affinity says that a process had other processors than the program that saved it. A restart does not keep them.
	Affinity bool `json:"affinity,omitempty"`

	risks risks // not stored in the file
}

// Process describes a checkpointed process.
type Process struct {
	PID     int    `json:"pid"`
	Parent  int    `json:"parent"`
	Group   int    `json:"group"`
	Session int    `json:"session"`
	Start   uint64 `json:"start"`             // clock ticks since boot; 0 if the process ended before this was read
	Threads []int  `json:"threads,omitempty"` // thread ids, except PID itself
	Command string `json:"command"`
	Stopped bool   `json:"stopped,omitempty"`
	Ended   bool   `json:"ended,omitempty"` // a zombie: its parent has not reaped it yet
}

// Terminal is a terminal that a process had open, but whose master side is not in the
// checkpoint. A restart replaces it with the terminal of the process that restarts the job.
type Terminal struct {
	Session int `json:"session"` // the session that has it as its controlling terminal; 0 if none
	Group   int `json:"group"`   // the foreground process group
	Index   int `json:"index"`   // N of /dev/pts/N
}

// File is a file that a process had open. The context file stores the file's name, but not its
// contents, unless it is a [RuntimeFile] or in a [TempDir].
type File struct {
	Path     string    `json:"path"`
	Size     uint64    `json:"size"`
	Modified time.Time `json:"modified,omitzero"` // mtime just after the checkpoint; zero if the file was deleted
	Written  bool      `json:"written,omitempty"` // open for writing
	Mapped   bool      `json:"mapped,omitempty"`  // in the memory of a process, as a program is; false in older files
}

// Lock is a lock of the cluster that the job held. This package only records it: the caller of
// Checkpoint passes it in Order.Locks, and the caller of Restart finds it in the manifest.
type Lock struct {
	Name  string `json:"name"`
	Owner string `json:"owner,omitempty"`
	Mode  string `json:"mode,omitempty"`
	Fence uint64 `json:"fence,omitempty"`
	// PinnedBy names what kept the hold from failing over, in the words of lockctl why.
	PinnedBy string `json:"pinned_by,omitempty"`
	// WritesTo is the path, if writes to a network file system did that. Earlier releases omit it.
	WritesTo string `json:"writes_to,omitempty"`
	// SuccessStatus is the job's --success-status of lockersh, such as "24,143". Earlier releases omit it.
	SuccessStatus string `json:"success_status,omitempty"`
}

// Part describes one member of the context file, which is a tar archive.
type Part struct {
	Name string `json:"name"`
	Size int64  `json:"size"`
	Sum  string `json:"crc32c"` // eight hexadecimal digits
}

// size returns the size of all parts together, in bytes.
func (m *Manifest) size() (n uint64) {
	for _, p := range m.Parts {
		n += min(uint64(p.Size), math.MaxUint64-n) // Manifest.check refuses negative sizes
	}
	return n
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// The first member of the tar archive is the manifest. Its first line contains the format version
// and the checksum of the remaining text. That text is the Manifest as JSON.
const (
	manifestName = "MANIFEST"
	manifestLine = "lockerd context %d crc32c %08x\n"
	maxManifest  = 64 << 20
)

func (m *Manifest) encode() ([]byte, error) {
	body, err := json.MarshalIndent(m, "", " ")
	if err != nil {
		return nil, err
	}
	return append(fmt.Appendf(nil, manifestLine, m.Format, crc32.Checksum(body, castagnoli)), body...), nil
}

func decodeManifest(text []byte) (*Manifest, error) {
	line, body, _ := bytes.Cut(text, []byte("\n"))
	var format int
	var sum uint32
	if n, _ := fmt.Sscanf(string(line)+"\n", manifestLine, &format, &sum); n != 2 {
		return nil, damaged(manifestName, "its first line is not a manifest header")
	}
	if format > imageFormat {
		return nil, fail(Perm, syscall.EINVAL, "the context file has format %d, but this release only knows formats up to %d: use a newer release", format, imageFormat)
	}
	if crc32.Checksum(body, castagnoli) != sum || string(line)+"\n" != fmt.Sprintf(manifestLine, format, sum) {
		return nil, damaged(manifestName, "its checksum does not match")
	}
	m := &Manifest{}
	if err := json.Unmarshal(body, m); err != nil {
		return nil, damaged(manifestName, err.Error())
	}
	m.dropThreadsOfZombies()
	return m, m.check()
}

// check returns an error if the contents of a manifest are impossible. The checksum alone is
// not enough, because a forged manifest can have a correct one.
func (m *Manifest) check() error {
	seen := map[string]bool{manifestName: true}
	for _, p := range m.Parts {
		if !validPartName(p.Name) || seen[p.Name] || p.Size < 0 {
			return damaged(manifestName, fmt.Sprintf("its part %.40q has an invalid name, the same name as another part, or a negative size", p.Name))
		}
		seen[p.Name] = true
	}
	for _, f := range m.Runtime {
		if !strings.HasPrefix(f.Path, "/") || f.Part != "" && !seen[f.Part] {
			return damaged(manifestName, fmt.Sprintf("its runtime file %.40q has a relative path or an unknown part", f.Path))
		}
	}
	if m.Temp != nil && !m.Temp.isValid() {
		return damaged(manifestName, fmt.Sprintf("%.40q is not the path of a job's own TMPDIR", m.Temp.Path))
	}
	if m.process(m.Root) == nil {
		return damaged(manifestName, "it has no eldest process")
	}
	for _, p := range m.Processes {
		if p.PID <= 0 || p.Group < 0 || p.Session < 0 {
			return damaged(manifestName, fmt.Sprintf("process %d has an invalid pid, group or session", p.PID))
		}
	}
	return nil
}

// validPartName reports whether a member's name is safe: it cannot lead out of the directory.
func validPartName(name string) bool {
	if name == "" || name[0] == '.' || len(name) > 255 {
		return false
	}
	return strings.Trim(name, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789._-") == ""
}

func damaged(part, why string) *Error {
	return fail(Perm, syscall.EINVAL, "%w: %s: %s", ErrDamaged, part, why)
}

// checkHost returns an error if the file cannot be restarted on this host.
func (m *Manifest) checkHost() error {
	here := Manifest{}
	here.describeHost()
	if m.Machine != here.Machine {
		return fail(Perm, syscall.EINVAL, "it was checkpointed on a machine of type %s, but this one is %s", m.Machine, here.Machine)
	}
	features := cpuFeatures()
	for _, f := range m.Features {
		if !slices.Contains(features, f) {
			return fail(Perm, syscall.EINVAL, "this host's processor lacks %s, which the processor of %s had", f, m.Host)
		}
	}
	return nil
}

// Boot returns the boot id of the kernel, as in Manifest.Boot.
func Boot() (string, error) { return procfs.BootID() }

// describeHost fills in the fields about this host.
func (m *Manifest) describeHost() {
	m.Host, _ = os.Hostname()
	m.Boot, _ = Boot()
	var name unix.Utsname
	if unix.Uname(&name) == nil {
		m.Kernel = unix.ByteSliceToString(name.Release[:])
		m.Machine = unix.ByteSliceToString(name.Machine[:])
	}
	m.Features = uncheckedFeatures()
}
