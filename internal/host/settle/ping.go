package settle

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"net/netip"
	"time"
)

// These numbers come from RFC 5531 and RFC 1813.
const (
	lastFragment = 1 << 31
	rpcCall      = 0
	rpcReply     = 1
	rpcVersion   = 2
	nfsProgram   = 100003
	nfsVersion   = 3
)

const (
	pingID   = 0x6c6f636b
	maxReply = 512
)

// ping calls the procedure NULL of an NFS server, which does nothing and needs no credentials. A refusal of the
// version is an answer too.
func ping(ctx context.Context, address netip.AddrPort) error {
	conn, err := new(net.Dialer).DialTCP(ctx, "tcp", netip.AddrPort{}, address)
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Now()) })()
	err = callNull(conn)
	if err != nil {
		_ = conn.SetLinger(0) // otherwise TCP would repeat the call, which would look like one of the kernel's
	}
	return err
}

func callNull(conn io.ReadWriter) error {
	// The five zeros at the end are the procedure, and an empty credential and verifier.
	err := binary.Write(conn, binary.BigEndian, [11]uint32{lastFragment | 40, pingID, rpcCall, rpcVersion, nfsProgram, nfsVersion})
	if err != nil {
		return err
	}
	reply := make([]byte, maxReply) // unread bytes would turn the close into a reset
	_, err = io.ReadAtLeast(conn, reply, 12)
	if err != nil {
		return err
	}
	if binary.BigEndian.Uint32(reply[4:]) != pingID || binary.BigEndian.Uint32(reply[8:]) != rpcReply {
		return errors.New("the answer is no reply of RPC")
	}
	return nil
}
