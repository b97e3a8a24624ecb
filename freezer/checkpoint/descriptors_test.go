package checkpoint

import (
	"net"
	"os"
	"os/exec"
	"strings"
	"testing"
)

// connectedFile returns a connection to this process.
func connectedFile(t *testing.T, network, address string) *os.File {
	t.Helper()
	l, err := net.Listen(network, address)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() })
	near, err := net.Dial(network, l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer near.Close()
	far, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = far.Close() })
	file, err := near.(interface{ File() (*os.File, error) }).File()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = file.Close() })
	return file
}

func TestFailureNamesInheritedSocket(t *testing.T) {
	t.Parallel()
	c := needCRIU(t)
	for network, address := range map[string]string{"tcp": "127.0.0.1:0", "unix": t.TempDir() + "/s"} {
		cmd := exec.Command("sh", "-c", "exec 3</dev/null; echo begun; exec sleep 1000")
		cmd.ExtraFiles = []*os.File{nil, connectedFile(t, network, address)}
		j := startJob(t, cmd)
		_, err := Checkpoint(t.Context(), Order{Target: Tree(j.pid()), File: j.path("x"), CRIU: c})
		if err == nil || !strings.HasSuffix(err.Error(), "descriptor 4: if so, start the job with 4>&-") {
			t.Errorf("%s: got %v, want advice on descriptor 4", network, err)
		}
	}
}
