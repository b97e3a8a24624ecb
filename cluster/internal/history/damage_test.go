package history

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"strings"
	"testing"
)

// TestFlippedBitsCostOnlyRecords flips bits in the newest file, while the server runs or before it
// restarts. The server must go on recording, and return each old record or a gap.
func TestFlippedBitsCostOnlyRecords(t *testing.T) {
	const capped = "HISTORY_TEST_CAPPED"
	if os.Getenv(capped) == "" {
		child := exec.Command("sh", "-c", `ulimit -d 800000 && exec "$@"`, "sh", os.Args[0], "-test.timeout=5m", "-test.run=^"+t.Name()+"$")
		child.Env = append(os.Environ(), capped+"=1", "GOMAXPROCS=2")
		out, err := child.CombinedOutput()
		if err != nil {
			t.Fatalf("%v: %.3000s", err, out)
		}
		return
	}
	for seed := range uint64(120) {
		simulate(t, func(t *testing.T, s *server) {
			random := rand.New(rand.NewPCG(seed, 0))
			jobs := []int{1, 5, 330}[seed%3] // the last one needs a branch page
			s.pairs(jobs)
			s.Flush()
			paths, data := s.files()
			for at, page := 0, os.Getpagesize(); at < len(data); at += page {
				if native.Uint64(data[at:]) == uint64(at/page) && random.IntN(3) == 0 { // a page with a header
					data[at+pageFlags+random.IntN(8<<random.IntN(5))] ^= 1 << random.IntN(8)
				}
			}
			data[random.IntN(len(data))] ^= 1 << random.IntN(8)
			s.must(os.WriteFile(paths[0], data, 0o600))
			if seed%2 == 0 {
				s.restart(len(s.log))
			}
			s.pairs(1)
			s.restart(len(s.log))
			got, newest := fences(s.read(Query{})), fmt.Sprint(jobs+1)
			if got != newest+"-1" && (!strings.HasPrefix(got, newest) || !strings.Contains(got, "gap")) {
				t.Errorf("seed %d: got %q, want record %s, and all others or a gap", seed, got, newest)
			}
			if _, after := s.files(); !bytes.HasPrefix(after, data) {
				t.Errorf("seed %d: the server has written to the damaged file", seed)
			}
		})
	}
}

func FuzzBoltFile(f *testing.F) {
	g := segment{path: f.TempDir() + "/1.db"}
	_, err := g.write([]*block{newBlock(origin, 1)})
	sound, _ := os.ReadFile(g.path)
	if err != nil || len(openBolt(bytes.NewReader(sound)).headers) != 1 {
		f.Fatalf("the seed has no block: %v", err)
	}
	f.Add(sound)
	f.Fuzz(func(_ *testing.T, data []byte) {
		file := openBolt(bytes.NewReader(data))
		for key := range file.headers {
			_, _ = file.header(key)
			file.value(file.records[key])
		}
	})
}
