package procfs

import "testing"

// FuzzMapping checks that a file's name has no effect on the other fields.
func FuzzMapping(f *testing.F) {
	f.Add("dev/shm/a rw-s /b (deleted)")
	f.Fuzz(func(t *testing.T, name string) {
		parseMapping(name)
		want := Mapping{Link: "map_files/400000-401000", Device: 0x1a, Inode: 7, Path: "/" + name}
		if got, _ := parseMapping("00400000-00401000 r--s 00000000 00:1a 7    /" + name + "\n"); got != want {
			t.Errorf("got %+v, want %+v", got, want)
		}
		if got, ok := parseMapping("00400000-00401000 rw-p 00000000 00:1a 7    /" + name + "\n"); ok {
			t.Errorf("got %+v for a private mapping", got)
		}
	})
}
