package gossip

import (
	"bytes"
	"compress/lzw"
	"encoding/binary"
	"io"
	"net"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/memberlist"
)

type fields = map[string]any

func message(kind byte, values ...fields) []byte {
	b := bytes.NewBuffer([]byte{kind})
	for _, v := range values {
		codec.NewEncoder(b, &codec.MsgpackHandle{}).MustEncode(v)
	}
	return b.Bytes()
}

func compressed(b []byte) []byte {
	var out bytes.Buffer
	w := lzw.NewWriter(&out, lzw.LSB, 8)
	_, _ = w.Write(b)
	_ = w.Close()
	return message(compressMsg, fields{"Buf": out.Bytes()})
}

func sealedStream(ring *memberlist.Keyring, b []byte) []byte {
	gcm, _ := gcmOf(ring.GetPrimaryKey())
	head := binary.BigEndian.AppendUint32([]byte{encryptMsg}, uint32(1+gcm.Overhead()+len(b)))
	return slices.Concat(head, gcm.Seal([]byte{encryptionVersion}, nil, b, head))
}

var malformedStreams = [][]byte{
	{},
	compressed(nil),
	compressed(message(userMsg, fields{"UserMsgLen": int64(1) << 60})),
	compressed(message(pushPullMsg, fields{"Nodes": 1}, fields{"Name": "x", "Vsn": []byte{1}})),
}

func TestNodeSurvivesMalformedGossip(t *testing.T) {
	for _, keys := range []string{"", "x"} {
		a := startKeyed(t, "a", keys, false, nil)
		for _, b := range malformedStreams {
			if keys != "" {
				b = sealedStream(a.conf.Keyring, b)
			}
			conn, err := net.DialTimeout("tcp", a.addr, time.Minute)
			if err != nil {
				t.Fatal(err)
			}
			_, _ = conn.Write(b)
			_ = conn.(*net.TCPConn).CloseWrite()
			_, _ = io.Copy(io.Discard, conn)
			_ = conn.Close()
		}
		a.ingest(aliveMsg, news{Incarnation: 1, Node: "x", Addr: []byte{127, 0, 0, 1}, Port: a.list.Load().LocalNode().Port, Vsn: []byte{1}})
		awaitTalk(t, a, startKeyed(t, "b", keys, false, a))
	}
}

func TestInflationIsBounded(t *testing.T) {
	half := compressed(make([]byte, maxInflatedPacket/2+1))
	length := binary.BigEndian.AppendUint16(nil, uint16(len(half)))
	var s shield
	if err := s.checkPacket(half); err != nil {
		t.Errorf("one part: got %v", err)
	}
	if s.checkPacket(compressed(slices.Concat([]byte{compoundMsg, 2}, length, length, half, half))) == nil {
		t.Error("two parts that are too large together are accepted")
	}
}

func FuzzShield(f *testing.F) {
	for _, b := range malformedStreams {
		f.Add(b)
	}
	f.Add([]byte{compoundMsg, 1, 0, 9, compressMsg, 0})
	f.Fuzz(func(_ *testing.T, b []byte) {
		var s shield
		_, _ = s.checkPacket(b), s.checkStream(bytes.NewReader(b))
	})
}

// A member whose packets are lost is still probed through a stream.
func TestPingInAStreamIsAnswered(t *testing.T) {
	conn, err := startKeyed(t, "a", "", false, nil).port.DialTimeout(startKeyed(t, "b", "", false, nil).addr, time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	const pingMsg = 0
	_, _ = conn.Write(compressed(message(pingMsg, fields{"SeqNo": 7, "Node": "b"})))
	if answer, err := io.ReadAll(conn); err != nil || len(answer) == 0 {
		t.Errorf("got %q, %v; want an answer", answer, err)
	}
}
