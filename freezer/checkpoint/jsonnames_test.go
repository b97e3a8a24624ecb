package checkpoint

import (
	"bytes"
	"fmt"
	"hash/crc32"
	"slices"
	"testing"
)

func TestManifestKeepsLockNamesOfAnyBytes(t *testing.T) {
	m := &Manifest{Format: imageFormat, Root: 7, Processes: []Process{{PID: 7}}, Locks: []Lock{
		{Name: "caf\xe9", Owner: "ren\xe9@h1", Mode: "exclusive", Fence: 3}, {Name: "café"}, {Name: "\uef80\xff"},
	}}
	text, err := m.encode()
	if err != nil {
		t.Fatal(err)
	}
	got, err := decodeManifest(text)
	if err != nil || !slices.Equal(got.Locks, m.Locks) {
		t.Errorf("got the locks %+v, %v; want %+v", got.Locks, err, m.Locks)
	}
}

func TestManifestOfAnEarlierReleaseIsRead(t *testing.T) {
	body := []byte(`{"format": 1, "root": 7, "processes": [{"pid": 7}], "locks": [{"name": "café", "owner": "root@h1", "mode": "shared", "fence": 3}]}`)
	m, err := decodeManifest(append(fmt.Appendf(nil, manifestLine, 1, crc32.Checksum(body, castagnoli)), body...))
	if err != nil {
		t.Fatal(err)
	}
	want := []Lock{{Name: "café", Owner: "root@h1", Mode: "shared", Fence: 3}}
	if !slices.Equal(m.Locks, want) {
		t.Errorf("got the locks %+v, want %+v", m.Locks, want)
	}
	text, err := m.encode()
	if err != nil || !bytes.Contains(text, []byte(`"name": "café"`)) {
		t.Errorf("got the manifest %s, %v; want the name café unchanged", text, err)
	}
}
