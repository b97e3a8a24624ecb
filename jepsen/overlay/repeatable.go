package overlay

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
)

// requireRepeatable names the variable that makes [Repeatable] fail if its patches do not fit.
const requireRepeatable = "LOCKERD_REQUIRE_REPEATABLE"

// needsGo names the Go release that seededRuntime fits.
const needsGo = "seeds repeat exactly only with Go 1.26: set GOTOOLCHAIN to the toolchain of go.mod, or adapt jepsen/overlay/repeatable.go"

// Repeatable returns a command in root, such as "go test ./cluster/simulation", with further flags that apply the
// given patches, and let a seed fix the order of goroutines. If the Go release does not allow that, it prints a
// warning, and the command applies only the given patches.
func Repeatable(ctx context.Context, root, dir string, patches []Patch, command ...string) (*exec.Cmd, error) {
	w := newWriter(ctx, root, dir)
	misfit := w.tryRuntime(seededRuntime)
	switch {
	case misfit == nil:
		patches = slices.Concat(seededRuntime, []Patch{seededSimulation}, patches)
	case os.Getenv(requireRepeatable) != "":
		return nil, fmt.Errorf("%s (%w)", needsGo, misfit)
	default:
		fmt.Fprintln(os.Stderr, "warning:", needsGo)
	}
	clear(w.replace)
	flags, err := w.write(patches)
	if err != nil {
		return nil, err
	}
	args := slices.Concat(command[1:], withoutLinkerFlags(flags))
	if command[0] == "go" {
		return w.goCommand(args...), nil
	}
	cmd := exec.CommandContext(ctx, command[0], args...)
	cmd.Dir = root
	if w.toolchain != "" {
		path := filepath.Join(w.toolchain, "bin") + string(filepath.ListSeparator) + os.Getenv("PATH")
		cmd.Env = append(cmd.Environ(), "GOROOT="+w.toolchain, "PATH="+path)
	}
	return cmd, nil
}

// tryRuntime applies patches to the Go tree, and compiles the packages that they change.
func (w *writer) tryRuntime(patches []Patch) error {
	err := w.leaveModuleCache()
	if err != nil {
		return err
	}
	flags, err := w.write(patches)
	if err != nil {
		return err
	}
	out, err := w.goCommand(slices.Concat([]string{"build", "-trimpath"}, flags, []string{"reflect", "hash/maphash", "math/rand", "math/rand/v2"})...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("the patched runtime does not compile: %w\n%s", err, out)
	}
	return nil
}

// withoutLinkerFlags keeps the caller's own -ldflags in force.
func withoutLinkerFlags(flags []string) []string {
	return slices.DeleteFunc(flags, func(flag string) bool { return flag == allowLinknames })
}

var seededSimulation = Patch{"cluster/simulation/seeded_runtime_test.go", "", `package simulation

import "runtime"

func init() { seedBubbles = runtime.SeedBubbles }
`}

// seededRuntime removes the sources of chance from a bubble of testing/synctest. The program must use one processor,
// and must not collect garbage while a seed is set.
var seededRuntime = []Patch{
	// One generator, which only the goroutines of a bubble advance.
	{"go:src/runtime/seeded.go", "", `package runtime

import _ "unsafe"

var bubbleSeed, bubbleState uint64

// SeedBubbles fixes all choices of the runtime in a bubble. The seed 0 turns that off.
func SeedBubbles(seed uint64) {
	lock(&sched.sysmonlock) // otherwise the monitor could still be in a round that has seen no seed
	bubbleSeed, bubbleState = seed, splitMix(seed)
	unlock(&sched.sysmonlock)
}

func splitMix(x uint64) uint64 {
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}

func bubbleNext() uint64 {
	bubbleState += 0x9e3779b97f4a7c15
	return splitMix(bubbleState)
}

//go:linkname bubbleRand
func bubbleRand() uint64 {
	if bubbleSeed == 0 || getg().bubble == nil {
		return rand()
	}
	return bubbleNext()
}
`},

	// A select chooses at random among its ready cases.
	{"go:src/runtime/select.go", "cheaprandn(uint32(norder + 1))", "uint32(bubbleRand() >> 32 * uint64(norder+1) >> 32)"},
	// Timers of the same instant fire in random order.
	{"go:src/runtime/time.go", "t.rand = cheaprand()", "t.rand = uint32(bubbleNext())"},
	// Each timer draws its place in that order when it starts. A select starts its timers by the addresses of their channels,
	// which differ between runs. So start them in the order of the cases. The empty lines keep the file's line numbers.
	{
		"go:src/runtime/select.go", "\t\tif c.timer != nil {\n\t\t\tblockTimerChan(c)\n\t\t}\n\t}",
		"\n\n\n\t}; for _, cas := range scases { if cas.c != nil && cas.c.timer != nil { blockTimerChan(cas.c) } }",
	},
	// Raft and the clients draw their timeouts from the global generators.
	{"go:src/math/rand/rand.go", "runtime_rand runtime.rand", "runtime_rand runtime.bubbleRand"},
	{"go:src/math/rand/v2/rand.go", "runtime_rand runtime.rand", "runtime_rand runtime.bubbleRand"},

	// The monitor preempts a goroutine, or takes the processor from a system call, after some real time.
	{"go:src/runtime/proc.go", "func retake(now int64) uint32 {", "func retake(now int64) uint32 { if bubbleSeed != 0 { return 0 }"},
	// The scheduler looks at the global queue in every 61st round, and also counts the rounds of goroutines outside the bubble.
	{"go:src/runtime/proc.go", "if pp.schedtick%61 == 0 &&", "if bubbleSeed == 0 && pp.schedtick%61 == 0 &&"},
	// A goroutine from outside must not push one of the bubble from the head of the queue. With an even seed, a goroutine
	// of the bubble gets that place only half of the time, so that the seeds try more orders.
	{
		"go:src/runtime/proc.go", "func runqput(pp *p, gp *g, next bool) {",
		"func runqput(pp *p, gp *g, next bool) { if bubbleSeed != 0 && (gp.bubble == nil || bubbleSeed%2 == 0 && bubbleNext()%2 == 0) { next = false }",
	},
	// A mutex changes the order of its waiters when one has waited for a millisecond of real time.
	{"go:src/runtime/sema.go", "func internal_sync_nanotime() int64 {", "func internal_sync_nanotime() int64 { if bubbleSeed != 0 { return 1 }"},
	// The collector sizes new stacks by the few goroutines that live between two seeds. Growing them all would cost time.
	{
		"go:src/runtime/stack.go", "func gcComputeStartingStackSize() {",
		"func gcComputeStartingStackSize() { if startingStackSize = 16 << 10; true { return }",
	},

	// A loop over a map begins at a random place. That place must not advance the generator, because only the first seed
	// of a process fills the caches of the standard library.
	{
		"go:src/runtime/rand.go", "func maps_rand() uint64 {",
		"func maps_rand() uint64 { if b := getg().bubble; b != nil { return splitMix(bubbleSeed + uint64(b.now)) }",
	},
	// The order of a map follows from hashes, whose keys differ in each process.
	{"go:src/runtime/alg.go", "uintptr(bootstrapRand())", "uintptr(splitMix(uint64(i + 1)))"},
	{"go:src/runtime/alg.go", "key[i] = bootstrapRand()", "key[i] = splitMix(uint64(i + 1))"},
	// A hash also depends on the map's own seed, and on addresses. So a method takes the place of the hash function.
	{"go:src/internal/abi/map.go", "Hasher    func(", "RealHasher func("},
	{"go:src/internal/abi/seeded.go", "", `package abi

import "unsafe"

func (mt *MapType) Hasher(key unsafe.Pointer, _ uintptr) uintptr {
	if k := mt.Key.Kind(); k == Pointer || k == Interface || k == Chan {
		return 0
	}
	return mt.RealHasher(key, 0)
}
`},
	// These need the hash function itself.
	{"go:src/reflect/map.go", "mt.Hasher =", "mt.RealHasher ="},
	{"go:src/internal/sync/hashtriemap.go", "mapType.Hasher", "mapType.RealHasher"},
	{"go:src/hash/maphash/maphash_runtime.go", ").Hasher", ").RealHasher"},
	// A full table splits by the hashes of its keys, which is impossible if all are 0.
	{"go:src/internal/runtime/maps/table.go", "const maxTableCapacity = 1024", "const maxTableCapacity = 8192"},
}
