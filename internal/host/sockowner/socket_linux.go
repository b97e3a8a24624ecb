package sockowner

import (
	"encoding/binary"
	"net/netip"

	"golang.org/x/sys/unix"
)

// These types are inet_diag_sockid, inet_diag_req_v2 and inet_diag_msg of sock_diag(7). The last two
// begin with the header of a netlink message.
type (
	socketID struct {
		LocalPort, RemotePort [2]byte
		Local, Remote         [16]byte
		Interface             uint32
		Cookie                uint64
	}
	socketQuery struct {
		Header                 unix.NlMsghdr
		Family, Protocol, _, _ uint8
		States                 uint32
		ID                     socketID
	}
	socketAnswer struct {
		Header              unix.NlMsghdr
		_                   [4]uint8
		_                   socketID
		_, _, _, UID, Inode uint32
	}
)

// TCP returns the user of an open TCP socket of this host.
func TCP(local, remote netip.AddrPort) (uid uint32, ok bool) {
	q := socketQuery{Family: unix.AF_INET6, Protocol: unix.IPPROTO_TCP, States: ^uint32(0), ID: socketID{Cookie: ^uint64(0)}}
	q.Header = unix.NlMsghdr{Len: uint32(binary.Size(q)), Type: unix.SOCK_DIAG_BY_FAMILY, Flags: unix.NLM_F_REQUEST}
	if local.Addr().Unmap().Is4() {
		q.Family = unix.AF_INET
	}
	binary.BigEndian.PutUint16(q.ID.LocalPort[:], local.Port())
	binary.BigEndian.PutUint16(q.ID.RemotePort[:], remote.Port())
	copy(q.ID.Local[:], local.Addr().Unmap().AsSlice())
	copy(q.ID.Remote[:], remote.Addr().Unmap().AsSlice())

	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.NETLINK_SOCK_DIAG)
	if err != nil {
		return 0, false
	}
	defer unix.Close(fd)
	message, _ := binary.Append(nil, binary.NativeEndian, q) // q has a fixed size
	if unix.Sendto(fd, message, 0, &unix.SockaddrNetlink{Family: unix.AF_NETLINK}) != nil {
		return 0, false
	}
	buf := make([]byte, 1024)
	n, _, err := unix.Recvfrom(fd, buf, unix.MSG_DONTWAIT) // the kernel has answered during Sendto
	if err != nil {
		return 0, false
	}
	var a socketAnswer
	_, err = binary.Decode(buf[:n], binary.NativeEndian, &a)
	return a.UID, err == nil && a.Header.Type == unix.SOCK_DIAG_BY_FAMILY && a.Inode != 0 // a closed socket has no inode
}
