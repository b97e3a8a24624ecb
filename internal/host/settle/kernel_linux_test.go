package settle

import (
	"bytes"
	"context"
	"encoding/hex"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"strings"
	"testing"
	"testing/fstest"
	"time"

	"github.com/lockerd/lockerd/internal/host/netfs"
	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testwait"
)

func TestMain(m *testing.M) {
	helperCalls["soft"] = func(string) error { return netfs.ErrNoAnswer }
	AtHelper()
	os.Exit(m.Run())
}

func TestHelperPassesItsResultOn(t *testing.T) {
	for _, call := range []func(context.Context, string) error{Helper.Sync, Helper.Ask} {
		err := call(t.Context(), "4095:4095")
		if err == nil || errors.Is(err, netfs.ErrNoAnswer) || !strings.Contains(err.Error(), "4095:4095") {
			t.Errorf("without a mount, got %v", err)
		}
	}
	err := runHelper(t.Context(), "soft", "")
	if !errors.Is(err, netfs.ErrNoAnswer) {
		t.Errorf("after a timeout, got %v", err)
	}
}

func listen(t *testing.T, host string) (net.Listener, netip.AddrPort) {
	l, err := net.Listen("tcp", net.JoinHostPort(host, "0"))
	if err != nil {
		t.Skip(err)
	}
	t.Cleanup(func() { l.Close() })
	return l, netip.MustParseAddrPort(l.Addr().String())
}

func TestConnectionLagsWhileItsPeerDoesNotRead(t *testing.T) {
	testenv.Need(t, testenv.TCPDetails)
	for _, host := range []string{"127.0.0.1", "::1"} {
		t.Run(host, func(t *testing.T) {
			_, address := listen(t, host)
			conn, err := net.Dial("tcp", address.String())
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			if got := thisKernel.lagging(address); len(got) > 0 {
				t.Errorf("an idle connection lags: %+v", got)
			}
			go conn.Write(make([]byte, 16<<20))
			testwait.Until(t, "a full window", func() bool {
				got := thisKernel.lagging(address)
				return len(got) == 1 && int(got[0].port) == conn.LocalAddr().(*net.TCPAddr).Port
			})
		})
	}
}

func TestOnlyAReplyAnswersAPing(t *testing.T) {
	null := "80000028" + "6c6f636b" + "00000000" + "00000002" + "000186a3" + "00000003" + strings.Repeat("00", 20)
	for reply, want := range map[string]bool{"\x80\x00\x00\x18lock\x00\x00\x00\x01": true, "HTTP/1.1 400 Bad Request": false, "": false} {
		l, address := listen(t, "127.0.0.1")
		go func() {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			defer conn.Close()
			call, _ := io.ReadAll(io.LimitReader(conn, 44))
			if hex.EncodeToString(call) == null {
				_, _ = io.WriteString(conn, reply)
			}
		}()
		err := ping(t.Context(), address)
		if (err == nil) != want {
			t.Errorf("%q: got %v", reply, err)
		}
	}
	_, silent := listen(t, "127.0.0.1")
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	err := ping(ctx, silent)
	if err == nil {
		t.Error("a connection alone counts as an answer")
	}
}

func FuzzTablesAndReplies(f *testing.F) {
	f.Add([]byte("v4 20010db8000000000000000000000001  801 0:51 0:0 no\n0: 0:02BC 010200C0:0801 01 C8:0 01:14 07 0 0 1\nqueue_len=1"))
	f.Fuzz(func(t *testing.T, data []byte) {
		const dir = "sys/kernel/sunrpc/xprt-switches/switch-0/"
		file, server := &fstest.MapFile{Data: data}, netip.MustParseAddrPort("192.0.2.1:2049")
		k := kernel{files: fstest.MapFS{
			"proc/self/net/nfsfs/volumes": file, "proc/self/net/tcp": file, dir + "xprt_switch_info": file, dir + "xprt-0-tcp/dstaddr": file,
		}}
		for _, v := range k.volumes() {
			if !v.address.IsValid() || v.address.Port() == 0 {
				t.Errorf("got %+v", v)
			}
		}
		k.lagging(server)
		k.queue(server.Addr())
		err := callNull(struct {
			io.Reader
			io.Writer
		}{bytes.NewReader(data), io.Discard})
		if err == nil && !bytes.Contains(data, []byte("lock")) {
			t.Error("the reply to another call counts")
		}
	})
}
