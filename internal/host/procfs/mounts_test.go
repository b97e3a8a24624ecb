package procfs

import (
	"bytes"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

func TestParseMounts(t *testing.T) {
	got, err := parseMounts("36 35 98:1 /mnt1 /mnt\\0402 rw,noatime master:1 - ext3 /dev/root rw,errors=continue\n" +
		"37 36 0:24 / / rw - tmpfs  rw\n")
	want := []Mount{
		{ID: 36, Root: "/mnt1", Dev: unix.Mkdev(98, 1), Point: "/mnt 2", Type: "ext3", Source: "/dev/root", Options: "rw,errors=continue"},
		{ID: 37, Root: "/", Dev: unix.Mkdev(0, 24), Point: "/", Type: "tmpfs", Options: "rw"},
	}
	if err != nil || !slices.Equal(got, want) {
		t.Errorf("got %+v, %v; want %+v", got, err, want)
	}
	if !got[0].HasOption("rw") || got[0].HasOption("errors") {
		t.Error("want the option rw to be found, and errors not to be found because it has a value")
	}
	for _, bad := range []string{"x\n", "36 35 98:1 /mnt1 /mnt2 rw ext3 /dev/root rw\n", "36 35 98 / / rw - a b c\n", "x 35 9:8 / / rw - a b c\n"} {
		if got, err := parseMounts(bad); err == nil {
			t.Errorf("%q: got %+v, want an error", bad, got)
		}
	}
}

func FuzzParseMounts(f *testing.F) {
	f.Add([]byte("36 35 98:1 /mnt1 /mnt\\0402 rw,noatime master:1 - ext3 /dev/root rw,errors=continue\n"))
	f.Fuzz(func(t *testing.T, text []byte) {
		got, err := parseMounts(string(text))
		if err == nil && len(got) > bytes.Count(text, []byte("\n"))+1 {
			t.Errorf("more mounts than lines: %+v", got)
		}
		scanned, _ := scanMountsOfType(bytes.NewReader(text), func(string) bool { return true })
		if err == nil && len(scanned) != len(got) {
			t.Errorf("the scan has found %+v, want %+v", scanned, got)
		}
	})
}

func TestMountsOfOtherTypesCostNoMemory(t *testing.T) {
	others := strings.Repeat("30 1 0:40 / /nfs rw - tmpfs nfs rw\n31 1 0:41 / /b rw - overlay b rw\n", 500)
	table := others + "32 1 0:42 / /data rw shared:1 - nfs filer:/ rw\n" + others
	allocations := testing.AllocsPerRun(1, func() {
		got, err := scanMountsOfType(strings.NewReader(table), func(kind string) bool { return kind == "nfs" })
		if err != nil || len(got) != 1 || got[0].Point != "/data" {
			t.Errorf("got %+v, %v", got, err)
		}
	})
	if allocations > 100 {
		t.Errorf("got %v allocations", allocations)
	}
}
