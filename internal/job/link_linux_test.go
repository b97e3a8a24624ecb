package job

import (
	"os"
	"testing"

	"golang.org/x/sys/unix"
)

func TestEachRequestKeepsItsOwnDescriptor(t *testing.T) {
	ends, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	wrapper, shepherd := newLink(os.NewFile(uintptr(ends[0]), "")), newLink(os.NewFile(uintptr(ends[1]), ""))
	defer shepherd.socket.Close()
	var sent []*os.File
	for _, q := range []request{{Memo: true}, {Open: new(opening)}} {
		file, err := os.Open(t.TempDir())
		if err != nil {
			t.Fatal(err)
		}
		defer file.Close()
		sent = append(sent, file)
		wrapper.send(request{TakeoverState: []byte("no descriptor")}, nil)
		wrapper.send(q, file)
	}
	wrapper.socket.Close()

	var got []request // the reader is as far ahead as it can be
	for q := range messages[request](shepherd) {
		got = append(got, q)
	}
	if len(got) != 2*len(sent) {
		t.Fatalf("got %+v", got)
	}
	for i, file := range sent {
		received := os.NewFile(uintptr(got[2*i+1].descriptor), "")
		defer received.Close()
		want, _ := file.Stat()
		is, err := received.Stat()
		if err != nil || !os.SameFile(is, want) {
			t.Errorf("request %d has not brought its own file: %v", 2*i+1, err)
		}
	}
}
