package checkpoint

import (
	"bytes"
	"cmp"
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/checkpoint-restore/go-criu/v8/crit/images/cpuinfo"
)

// asFromElsewhere returns the checkpoint in file as another host would have written it.
func asFromElsewhere(t *testing.T, file string, edit func(m *Manifest, images string) error) Plan {
	data, _ := os.ReadFile(file)
	saved, err := openContext(bytes.NewReader(data))
	if err != nil {
		t.Fatal(err)
	}
	defer saved.close()
	dir, m, edited := t.TempDir(), saved.manifest, &bytes.Buffer{}
	err = saved.unpack(dir)
	m.Parts = nil
	err = cmp.Or(err, edit(m, dir), m.sumParts(dir), writeContext(edited, m, dir, false))
	if err != nil {
		t.Fatal(err)
	}
	return Plan{Reader: edited}
}

func TestProcessorMustFit(t *testing.T) {
	t.Parallel()
	needCRIU(t)
	if runtime.GOARCH != "amd64" {
		t.Skip("the test describes processors of amd64")
	}
	j := startRole(t, "count")
	file, _ := j.save(t)
	j.kill()
	from := func(edit func(m *Manifest, image string) error) Plan {
		return asFromElsewhere(t, file, func(m *Manifest, images string) error { return edit(m, filepath.Join(images, processorImage)) })
	}
	fromProcessor := func(edit func(*cpuinfo.CpuinfoX86Entry)) Plan {
		return from(func(_ *Manifest, image string) error {
			return editImage(image, func(e *cpuinfo.CpuinfoEntry) bool { edit(e.X86Entry[0]); return true })
		})
	}
	fromOlderRelease := func(features ...string) Plan {
		return from(func(m *Manifest, image string) error { m.Features = features; return os.Remove(image) })
	}
	for want, plan := range map[string]Plan{
		"has other registers": fromProcessor(func(e *cpuinfo.CpuinfoX86Entry) { *e.XsaveSize -= 256 }),
		"lacks features":      fromProcessor(func(e *cpuinfo.CpuinfoX86Entry) { e.Capability[1] |= 1 << 31 }), // 3DNow!
		"lacks sse9":          fromOlderRelease("sse2", "sse9"),
	} {
		_, err := Restart(t.Context(), plan)
		if e, ok := errors.AsType[*Error](err); !ok || e.Class != Perm || !strings.Contains(err.Error(), "processor "+want) {
			t.Fatalf("got %v, want that the processor %s", err, want)
		}
	}
	restart(t, fromOlderRelease("sse2"))
	j.awaitProgress(t)
}
