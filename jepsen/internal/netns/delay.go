package netns

import (
	"container/heap"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/test/testnet"
)

// Delay delays every packet that the host sends or receives, until Heal. Each delay is a random
// time between least and most. If overtake is set, packets may overtake each other. Otherwise they
// stay in order. Packets from and to the address Observer are not delayed.
//
// This process delays the packets itself, because the kernel may lack netem (tc-netem(8)).
// Normally one end of the host's veth pair is a port of the bridge. Delay takes that end out of the
// bridge, and puts a tap interface in its place. A delayer then copies every frame between the tap
// and the veth end, which it reaches through a packet socket.
func (h *Host) Delay(least, most time.Duration, overtake bool) error {
	if h.delayer != nil {
		return fmt.Errorf("delay %s: it is already delayed", h.IP)
	}
	d, err := newDelayer(h.link.Port, least, most, overtake)
	if err != nil {
		return fmt.Errorf("delay %s: %w", h.IP, err)
	}
	h.delayer = d
	return nil
}

// Delayed returns the number of packets that were delayed since Delay.
func (h *Host) Delayed() int {
	if h.delayer == nil {
		return 0
	}
	n := 0
	for _, w := range h.delayer.directions {
		n += w.count()
	}
	return n
}

// undelay ends Delay. Packets that are still delayed are lost.
func (h *Host) undelay() error {
	if h.delayer == nil {
		return nil
	}
	d := h.delayer
	h.delayer = nil
	d.close()
	return testnet.IP("link set " + h.link.Port + " master " + testnet.Device)
}

// delayer copies frames between the host's veth end and the bridge, in both directions.
type delayer struct {
	socket, tap *os.File // the socket is on the veth end; the tap is a port of the bridge
	directions  [2]*direction
	done        sync.WaitGroup
}

func newDelayer(port string, least, most time.Duration, overtake bool) (*delayer, error) {
	// Once the veth end has left the bridge, the kernel might answer ARP requests there with our
	// own addresses. arp_ignore=8 forbids that: see ip-sysctl.
	if err := os.WriteFile("/proc/sys/net/ipv4/conf/"+port+"/arp_ignore", []byte("8"), 0o644); err != nil {
		return nil, err
	}
	name := port + "d"
	tap, err := openTap(name)
	if err != nil {
		return nil, err
	}
	socket, err := openPacketSocket(port)
	if err == nil {
		err = testnet.IP("link set "+port+" nomaster", "link set "+name+" master "+testnet.Device, "link set "+name+" up")
	}
	if err != nil {
		_ = tap.Close()
		if socket != nil {
			_ = socket.Close()
		}
		return nil, errors.Join(err, testnet.IP("link set "+port+" master "+testnet.Device))
	}
	d := &delayer{socket: socket, tap: tap}
	for i, ends := range [][2]*os.File{{socket, tap}, {tap, socket}} {
		w := &direction{from: ends[0], to: ends[1], least: least, most: most, overtake: overtake, stop: make(chan struct{}), wake: make(chan struct{}, 1)}
		d.directions[i] = w
		d.done.Go(w.read)
		d.done.Go(w.write)
	}
	return d, nil
}

func (d *delayer) close() {
	for _, w := range d.directions {
		close(w.stop)
	}
	// This ends blocked reads. The kernel removes the tap when its descriptor is closed.
	_ = d.socket.Close()
	_ = d.tap.Close()
	d.done.Wait()
}

// Each frame has a virtio_net_hdr before it, see linux/virtio_net.h. The kernel offloads checksums
// and segmentation to the network card, but no real card handles these frames. The header tells the
// receiving kernel which of that work is still undone.
const (
	frameHeader = 10 // bytes
	maxFrame    = frameHeader + 1<<16
	// maxHeld limits the number of delayed frames in one direction. Further ones are lost.
	maxHeld = 4096
)

// openTap makes a tap, a network interface whose other end is a file; see
// Documentation/networking/tuntap.rst of Linux.
func openTap(name string) (*os.File, error) {
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("open /dev/net/tun: %w", err)
	}
	req, err := unix.NewIfreq(name)
	if err == nil {
		req.SetUint16(unix.IFF_TAP | unix.IFF_NO_PI | unix.IFF_VNET_HDR)
		err = unix.IoctlIfreq(fd, unix.TUNSETIFF, req)
	}
	if err != nil {
		_ = unix.Close(fd)
		return nil, fmt.Errorf("make a tap: %w", err)
	}
	return os.NewFile(uintptr(fd), name), nil
}

// openPacketSocket opens a packet socket on an interface; see packet(7).
func openPacketSocket(port string) (*os.File, error) {
	link, err := net.InterfaceByName(port)
	if err != nil {
		return nil, err
	}
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("open a packet socket: %w", err)
	}
	all := binary.BigEndian.Uint16(binary.NativeEndian.AppendUint16(nil, unix.ETH_P_ALL))
	err = errors.Join(
		unix.SetsockoptInt(fd, unix.SOL_PACKET, unix.PACKET_VNET_HDR, 1),
		unix.SetsockoptInt(fd, unix.SOL_PACKET, unix.PACKET_IGNORE_OUTGOING, 1),
		unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, 4<<20),
		unix.SetsockoptPacketMreq(fd, unix.SOL_PACKET, unix.PACKET_ADD_MEMBERSHIP,
			&unix.PacketMreq{Ifindex: int32(link.Index), Type: unix.PACKET_MR_PROMISC}),
		unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: all, Ifindex: link.Index}),
	)
	if err != nil {
		_ = unix.Close(fd)
		return nil, fmt.Errorf("open a packet socket: %w", err)
	}
	return os.NewFile(uintptr(fd), port), nil
}

// direction copies frames in one direction.
type direction struct {
	from, to    *os.File
	least, most time.Duration
	overtake    bool
	stop        chan struct{}
	wake        chan struct{} // the first frame of the queue has changed

	mu      sync.Mutex
	last    time.Time // when the most recently delayed frame is due
	n       uint64    // number of frames so far
	delayed int       // number of frames that were delayed
	queue   frames
}

func (w *direction) count() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.delayed
}

func (w *direction) read() {
	buf := make([]byte, maxFrame)
	for {
		n, err := w.from.Read(buf)
		select {
		case <-w.stop:
			return
		default:
		}
		if err != nil {
			if errors.Is(err, os.ErrClosed) {
				return
			}
			continue // the link may be down for a moment
		}
		if n > frameHeader {
			w.add(append([]byte(nil), buf[:n]...))
		}
	}
}

func (w *direction) add(b []byte) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.queue) >= maxHeld {
		return
	}
	due := time.Now()
	if !involvesObserver(b[frameHeader:]) {
		due = due.Add(w.least + time.Duration(rand.Int64N(int64(w.most-w.least)+1)))
		if !w.overtake && due.Before(w.last) {
			due = w.last
		}
		w.last = due
		w.delayed++
	}
	w.n++
	heap.Push(&w.queue, frame{due, w.n, b})
	if w.queue[0].n == w.n {
		select {
		case w.wake <- struct{}{}:
		default:
		}
	}
}

func (w *direction) write() {
	t := time.NewTimer(0)
	defer t.Stop()
	for {
		select {
		case <-w.stop:
			return
		case <-w.wake:
		case <-t.C:
		}
		for {
			b, after := w.next()
			if b == nil {
				t.Reset(after)
				break
			}
			_, _ = w.to.Write(b) // a frame that cannot be sent is lost
		}
	}
}

// next removes and returns the first frame if it is due. Otherwise it returns nil and how long to
// wait.
func (w *direction) next() ([]byte, time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.queue) == 0 {
		return nil, time.Hour
	}
	if d := time.Until(w.queue[0].due); d > 0 {
		return nil, d
	}
	return heap.Pop(&w.queue).(frame).b, 0
}

var observerIP = netip.MustParseAddr(Observer).As4()

// involvesObserver says whether an Ethernet frame carries an IPv4 packet from or to the observer.
// The EtherType is at byte 12, and the source and destination addresses are at bytes 26 and 30.
func involvesObserver(b []byte) bool {
	return len(b) >= 34 && binary.BigEndian.Uint16(b[12:]) == unix.ETH_P_IP &&
		([4]byte(b[26:]) == observerIP || [4]byte(b[30:]) == observerIP)
}

// frame is a delayed frame.
type frame struct {
	due time.Time
	n   uint64
	b   []byte
}

// frames is a heap. It is sorted by due time, and then by the order of arrival.
type frames []frame

func (f frames) Len() int { return len(f) }
func (f frames) Less(i, j int) bool {
	if f[i].due.Equal(f[j].due) {
		return f[i].n < f[j].n
	}
	return f[i].due.Before(f[j].due)
}
func (f frames) Swap(i, j int) { f[i], f[j] = f[j], f[i] }
func (f *frames) Push(x any)   { *f = append(*f, x.(frame)) }

func (f *frames) Pop() any {
	old := *f
	x := old[len(old)-1]
	old[len(old)-1].b = nil
	*f = old[:len(old)-1]
	return x
}
